// SPDX-License-Identifier: Apache-2.0
//! `/v1/routes`, the former path of `/v1/exchanges`. Its answers keep the former word *route*.
//!
//! The OpenAPI document leaves these operations out, so that no new client learns them.

use super::call::*;
use super::table::{Endpoint, endpoints};
use ops::admin::bindings::{DestinationKind, Ends, NewBinding};
use ops::admin::exchanges::{Exchange, NewExchange};
use ops::admin::{Page, Saved};
use serde_json::{Value, json};

pub static ENDPOINTS: &[Endpoint] = endpoints! { |call|
    /// Lists exchanges in the field `routes`.
    routes: GET "/v1/routes", Manage, [ANY_NAMESPACE, NAMES] -> Value = {
        let Page { total, matched, rows, next_after, .. } =
            call.admin()?.exchanges(call.any_namespace(), &call.query()?).await?;
        Ok(json!({ "total": total, "matched": matched, "routes": rows, "next_after": next_after }))
    };
    /// Describes an exchange.
    route: GET "/v1/routes/{name}", Manage, [NAMESPACE] -> Exchange =
        call.admin()?.exchange(call.namespace(), call.name()).await;
    /// Declares an exchange.
    declare_route: PUT "/v1/routes/{name}", Manage, [NAMESPACE] (exchange: NewExchange) -> Saved =
        call.admin()?.declare_exchange(call.namespace(), call.name(), &exchange).await;
    /// Deletes an exchange with its bindings.
    delete_route: DELETE "/v1/routes/{name}", Manage, [NAMESPACE, IF_UNUSED] =
        call.admin()?.delete_exchange(call.namespace(), call.name(), call.flag("if_unused")?).await;
    /// Binds a queue or an exchange. The answer calls an exchange a `route`.
    bind_route: POST "/v1/routes/{name}/bindings", Manage, [NAMESPACE] (new: NewBinding) -> Value = {
        let binding = call.admin()?.bind(call.namespace(), call.name(), &new).await?;
        let mut answer = json!(binding);
        if binding.destination_type == DestinationKind::Exchange {
            answer["destination_type"] = "route".into();
        }
        Ok(answer)
    };
    /// Removes a binding.
    unbind_route: DELETE "/v1/routes/{name}/bindings/{id}", Manage, [NAMESPACE] = {
        let ends = Ends { source: Some(call.name()), destination: None };
        call.admin()?.unbind(call.namespace(), ends, &call.names[1]).await
    };
};
