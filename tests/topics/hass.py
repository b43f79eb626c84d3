"""hass.py FOLDER USER PASSWORD: Home Assistant with its MQTT integration on 127.0.0.1.

Prints the states of all switches as a line of JSON at each change. A line "SERVICE ENTITY" on its input calls that service of a switch.
"""
import asyncio, json, sys

from homeassistant import auth, bootstrap, config_entries, core, loader, setup


async def main(folder, user, password):
    open(f"{folder}/configuration.yaml", "w").close()
    hass = core.HomeAssistant(folder)
    hass.config.skip_pip = True
    loader.async_setup(hass)
    hass.config_entries = config_entries.ConfigEntries(hass, {})
    await bootstrap.async_load_base_functionality(hass)
    hass.auth = await auth.auth_manager_from_config(hass, [], [])
    assert await setup.async_setup_component(hass, "homeassistant", {})
    await hass.async_start()

    @core.callback
    def report(_):
        print(json.dumps({state.object_id: state.state for state in hass.states.async_all("switch")}), flush=True)
    hass.bus.async_listen("state_changed", report)
    form = await hass.config_entries.flow.async_init("mqtt", context={"source": "user"})
    done = await hass.config_entries.flow.async_configure(form["flow_id"], {"broker": "127.0.0.1", "port": 1883, "username": user, "password": password})
    assert done["type"] == "create_entry", done
    while words := (await hass.async_add_executor_job(sys.stdin.readline)).split():
        await hass.services.async_call("switch", words[0], {"entity_id": f"switch.{words[1]}"})


asyncio.run(main(*sys.argv[1:]))
