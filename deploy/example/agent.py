"""An agent, which is an ordinary MQTT client. It turns the model's results into a verdict for the whole fleet."""

import asyncio

import aiomqtt
import orjson


async def judge(client: aiomqtt.Client) -> None:
    """Publish the pump's state whenever it changes."""
    await client.subscribe("flock/v1/city/inference/pump/wear")
    await client.subscribe("local/flockmq/refused")  # aiomqtt raises no error for a refusal
    published = ""
    async for message in client.messages:
        if message.topic.matches("local/flockmq/refused"):
            print("refused:", message.payload.decode())
            continue
        result = orjson.loads(message.payload)
        [[wear]] = result["outputs"]["wear"]
        verdict = f"{'worn' if wear > 0.5 else 'sound'}, says version {result['version']}"
        print(f"wear {wear:.2f}: {verdict}")
        if verdict != published:
            await client.publish("plant/pump", verdict, qos=1, retain=True)
            published = verdict


async def main() -> None:
    """Stay connected to the device's amqtt. Outside of containers, that is `aiomqtt.Client("127.0.0.1", 1884)`."""
    while True:
        try:
            async with aiomqtt.Client("/run/amqtt/socket", transport="unix") as client:
                await judge(client)
        except aiomqtt.MqttError as error:
            print(f"waiting for the device: {error}")
            await asyncio.sleep(1)


asyncio.run(main())
