# SPDX-License-Identifier: Apache-2.0
"""Runs Home Assistant's core with its MQTT integration, and turns off every switch that reports "on".

Usage: home_assistant.py MQTT_PORT HTTP_PORT FOLDER
"""

import asyncio
import sys

from homeassistant import auth, bootstrap, config_entries, core, loader, setup


async def main(mqtt_port, http_port, folder):
    with open(f"{folder}/configuration.yaml", "w", encoding="utf-8") as file:
        file.write("{}")
    hass = core.HomeAssistant(folder)
    hass.config.skip_pip = True
    loader.async_setup(hass)
    hass.config_entries = config_entries.ConfigEntries(hass, {})
    await bootstrap.async_load_base_functionality(hass)
    hass.auth = await auth.auth_manager_from_config(hass, [], [])
    await setup.async_setup_component(hass, "http", {"http": {"server_host": "127.0.0.1", "server_port": http_port}})

    async def turn_off(event):
        if event.data["new_state"].state == "on":
            await hass.services.async_call("switch", "turn_off", {"entity_id": event.data["entity_id"]})

    hass.bus.async_listen("state_changed", turn_off)
    await hass.async_start()
    # The dialog that a user fills in, which also tests the connection.
    flow = hass.config_entries.flow
    flow_id = (await flow.async_init("mqtt", context={"source": "user"}))["flow_id"]
    await flow.async_configure(flow_id, {"next_step_id": "broker"})
    no_tls = {"set_client_cert": False, "set_ca_cert": "off"}
    await flow.async_configure(flow_id, {"broker": "127.0.0.1", "port": int(mqtt_port), "other_settings": no_tls})
    await asyncio.Event().wait()


asyncio.run(main(*sys.argv[1:]))
