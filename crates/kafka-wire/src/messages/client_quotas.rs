// SPDX-License-Identifier: Apache-2.0
//! DescribeClientQuotas and AlterClientQuotas. A `float64` appears as its bits, so that messages can be compared.

use crate::Text;

crate::field::messages! {
    /// Versions 0 and 1.
    DescribeClientQuotasRequest {
        components: Vec<Component>,
        strict: bool,
    }

    Component {
        entity_type: Text,
        match_type: i8,
        name: Option<Text>,
    }

    DescribeClientQuotasResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<Text>,
        entries: Option<Vec<DescribedEntry>>,
    }

    DescribedEntry {
        entity: Vec<Entity>,
        values: Vec<QuotaValue>,
    }

    Entity {
        entity_type: Text,
        /// Null is the default entity.
        entity_name: Option<Text>,
    }

    QuotaValue {
        key: Text,
        value_bits: i64,
    }

    /// Versions 0 and 1.
    AlterClientQuotasRequest {
        entries: Vec<AlterEntry>,
        validate_only: bool,
    }

    AlterEntry {
        entity: Vec<Entity>,
        ops: Vec<Operation>,
    }

    Operation {
        key: Text,
        value_bits: i64,
        remove: bool,
    }

    AlterClientQuotasResponse {
        throttle_time_ms: i32,
        entries: Vec<AlteredEntry>,
    }

    AlteredEntry {
        error_code: i16,
        error_message: Option<Text>,
        entity: Vec<Entity>,
    }
}
