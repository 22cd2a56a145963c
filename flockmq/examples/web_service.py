"""A web service for a fleet of robots: `web_service robot-1 1883 8080`.

curl 127.0.0.1:8080/robots/robot-1/scan
curl 127.0.0.1:8080/tasks/7 --json '{"shelf": 3}'
curl 127.0.0.1:8080/robots/robot-1/dock --json '{"bay": 2}'
"""

import asyncio
import sys

from aiohttp import web

import flockmq


def application(device: flockmq.Device) -> web.Application:
    """Return the web application with its routes."""
    calls = flockmq.Calls(device)

    async def reading(request: web.Request) -> web.Response:
        try:
            return web.json_response(
                device.readings[request.match_info["robot"], request.match_info["name"]]
            )
        except KeyError as error:
            raise web.HTTPNotFound(text=error.args[0]) from None

    async def add_task(request: web.Request) -> web.Response:
        try:
            await device.publish(f"tasks/{request.match_info['id']}", await request.json(), qos=1)
        except (TypeError, ValueError) as error:
            raise web.HTTPBadRequest(text=str(error)) from None
        return web.Response(status=202)

    async def call(request: web.Request) -> web.Response:
        robot, service = request.match_info["robot"], request.match_info["name"]
        try:
            return web.json_response(
                await calls.call(robot, service, await request.json(), timeout=2)
            )
        except ValueError as error:
            raise web.HTTPBadRequest(text=str(error)) from None
        except flockmq.CallError as error:
            raise web.HTTPBadGateway(text=str(error)) from None

    app = web.Application()
    app.router.add_get("/robots/{robot}/{name}", reading)
    app.router.add_post("/robots/{robot}/{name}", call)
    app.router.add_post("/tasks/{id}", add_task)
    return app


async def main(robot: str, robot_port: str, port: str) -> None:
    """Serve HTTP on this machine, through a device that links to one robot."""
    near = {"name": robot, "host": "127.0.0.1", "port": int(robot_port)}
    async with flockmq.Device(
        {"device": "web", "broker": {"port": 0}, "neighbour": [near]}
    ) as device:
        runner = web.AppRunner(application(device))
        await runner.setup()
        try:
            await web.TCPSite(runner, "127.0.0.1", int(port)).start()
            await asyncio.Event().wait()
        finally:
            await runner.cleanup()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
