"""An agent, which is an ordinary MQTT client. It turns the model's results into a verdict for the whole fleet."""

import asyncio

import aiomqtt
import orjson


async def judge() -> None:
    """Publish the pump's state whenever it changes."""
    async with aiomqtt.Client("127.0.0.1", 1884) as client:
        await client.subscribe("flock/v1/city/inference/pump/wear")
        published = ""
        async for message in client.messages:
            result = orjson.loads(message.payload)
            [[wear]] = result["outputs"]["wear"]
            verdict = f"{'worn' if wear > 0.5 else 'sound'}, says version {result['version']}"
            print(f"wear {wear:.2f}: {verdict}")
            if verdict != published:
                await client.publish("plant/pump", verdict, qos=1, retain=True)
                published = verdict


try:
    asyncio.run(judge())
except aiomqtt.MqttError as error:
    # Compose starts the agent again. Reconnecting would not do, since a restarted container has a new network.
    raise SystemExit(f"waiting for the device: {error}") from None
