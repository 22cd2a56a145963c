"""Checks a device.toml for `flockmq doctor`: whether everything that it refers to exists and can be used.

The checks use the same code as a starting device, but start nothing.
"""

from __future__ import annotations

import asyncio
import functools
import socket
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Literal

from flockmq.cli.arguments import LOOPBACK
from flockmq.cli.commands.doctor.finding import Finding, check_port
from flockmq.cli.commands.doctor.state_folder import check_state_folder
from flockmq.cli.commands.doctor.stored_model import check_stored_model
from flockmq.cli.commands.status.report import fetch_report
from flockmq.cli.connection.connect import Target
from flockmq.cli.output.problem_text import headline
from flockmq.cli.output.text import printable
from flockmq.models.publishing.operator_identity import OperatorIdentity
from flockmq_agent.contract.errors import AgentError, ConfigError, NoDevice
from flockmq_agent.contract.payloads.problem import FAILING
from flockmq_agent.core.config.addresses import is_loopback, parse_address
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.config.factories import FactoryFailed, call_factory
from flockmq_agent.core.interfaces.features import INSTEAD, Features
from flockmq_agent.core.interfaces.sensor import ChecksModel, Sensor
from flockmq_agent.core.problems.own_problems import IPV6_REMEDY
from flockmq_agent.core.problems.report_problems import report_problems
from flockmq_agent.engine.edge_tpu.hardware import find_accelerators
from flockmq_agent.engine.runtimes.edgetpu import LIBRARY_REMEDY
from flockmq_agent.fleet.network.ports import is_taken, with_free_ports
from flockmq_agent.models.packages.package_folder import PackageFolder
from flockmq_broker.api.errors import (
    FlockmqError,
    IdentityUnusable,
    PluginError,
    SecretUnusable,
    UsersUnusable,
)
from flockmq_broker.api.mqtt import foreign_context
from flockmq_broker.api.node import needs_ipv6, own_addresses
from flockmq_broker.api.security import (
    DAY_MS,
    CertificateStatus,
    Trust,
    read_users,
    system_moment,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.config.tables.amqtt import AmqttConfig
    from flockmq_agent.core.reports.fields import DeviceReport, OffloadingStatus

MDNS_GROUP: Final = "224.0.0.251"


def check_device_toml(path: Path, *, with_running_problems: bool = True) -> Iterator[Finding]:
    """Check everything that a device.toml refers to, and by default list the problems of its running device."""
    try:
        config = load(path)
    except ConfigError as error:
        yield Finding("missing", str(error))
        return
    yield Finding("ok", f"{path}: device {config.device} of site {config.site}")
    report = _fetch_own_report(config)
    is_running = report is not None
    config, without_amqtt = with_free_ports(config, (lambda *_: False) if is_running else is_taken)
    if without_amqtt is not None:
        yield Finding("warn", f"{without_amqtt.what}: {without_amqtt.why}", without_amqtt.do)
    if report is not None:
        if with_running_problems:
            yield from _check_running(report)
    else:
        ports = [check_port(*address, key) for key, address in config.listeners().items()]
        is_running = any(
            port.state != "ok" for port in ports
        )  # the device may be running but require a login
        yield from ports
        if config.ask is not None and config.ask.privacy is not None:
            problem = config.ask.privacy.problem
            if problem:
                yield Finding("warn", "no other device will help with inference", problem)
    if config.tls is not None:
        yield _check_identity(config.device, Path(config.tls.identity))
        if config.http is not None and config.http.operator:
            yield _check_operator(Path(config.http.operator), Path(config.tls.identity))
    if config.users is not None:
        yield from _check_users(config)
    if config.broker.plugins:
        yield _check_plugins(config.broker.plugins)
    if config.amqtt is not None:
        yield from _check_amqtt(config.amqtt, config, is_running=is_running)
    for sensor in config.sensors:
        what = f"sensor {sensor.name}".rstrip()
        try:
            yield _check_factory(what, sensor.factory, config.device, sensor.options, Sensor)
        except FactoryFailed as error:
            if not is_running:
                yield Finding("missing", f"{what}: {error}")
                continue
            advice = (
                "if the running device uses its camera or port, stop the device to check the sensor"
            )
            yield Finding("warn", f"{what} cannot be checked now: {error}", advice)
    if config.model is not None:
        model = config.model
        try:
            yield _check_factory("features", model.features, config.device, model.options, Features)
        except FactoryFailed as error:
            yield Finding("missing", f"features: {error}")
        yield from check_stored_model(config, model)
        yield check_models(model.directory)
    from flockmq.cli.commands.doctor.safety_settings import check_safety_settings  # noqa: PLC0415 - it loads the robot's commands

    yield from check_safety_settings(config)
    yield from _check_neighbourhood(config)
    yield from check_state_folder(Path(config.state))
    for rule in config.rule:
        if rule.ca_file is not None:
            try:
                foreign_context(Path(rule.ca_file), None, None)
            except SecretUnusable as error:
                yield Finding("missing", f"rule {rule.name}: {error}")
    checks: list[tuple[str, Callable[[], object]]] = []
    checks += [(f"hub {hub.host}", hub.at) for hub in config.hub]
    checks += [(f"bridge {b.name}", functools.partial(b.at, config.site)) for b in config.bridge]
    for what, make in checks:
        yield _check_secrets(what, make)


def _fetch_own_report(config: Config) -> DeviceReport | None:
    """Return the report of this device; None if it is not running, or requires a login."""
    host = config.broker.host if is_loopback(config.broker.host) else LOOPBACK
    if not config.broker.port:  # 0: the device picks a free port, so it cannot be found
        return None
    try:
        report, _ = asyncio.run(fetch_report(Target(host, config.broker.port)))
    except NoDevice:
        return None
    return report if report.device == config.device else None


def _check_running(report: DeviceReport) -> Iterator[Finding]:
    """List the problems that the running device reports, and the state of its inference offloading."""
    yield Finding("ok", f"{report.device} is running, up {report.uptime_s:.0f} s")
    for problem in report_problems(report):
        state: Literal["missing", "warn"] = "missing" if problem.level == FAILING else "warn"
        advice = "; ".join(filter(None, (problem.why, problem.do)))
        yield Finding(state, headline(problem).plain, printable(advice))
    yield from _check_edge_tpu_use(report)
    if report.together is not None:
        yield from _check_offloading(report.together)


def _check_edge_tpu_use(report: DeviceReport) -> Iterator[Finding]:
    """Say where the running device's models run, if this machine has an Edge TPU."""
    if not find_accelerators():
        return
    runtimes = {
        title: sensor.runs_on for title, sensor in report.titled_sensors() if sensor.runs_on
    }
    if report.runtime:
        why_not = f", no Edge TPU: {report.edge_tpu}" if report.edge_tpu else ""
        runtimes["this device"] = report.runtime + why_not
    for name, runtime in runtimes.items():
        state: Literal["ok", "warn"] = "warn" if LIBRARY_REMEDY in runtime else "ok"
        yield Finding(state, printable(f"the model of {name} runs on {runtime}"))


def _check_offloading(together: OffloadingStatus) -> Iterator[Finding]:
    """Check which remote workers the running device can offload inference to."""
    for name, offloaded in together.asks.items():
        if offloaded.why_not:
            state: Literal["ok", "warn"] = "ok" if offloaded.devices else "warn"
            yield Finding(state, f"no other device helps with {name}", printable(offloaded.why_not))
        else:
            yield Finding("ok", f"{', '.join(offloaded.devices)} can help with {name}")
    for device, worker in together.helpers.items():
        if worker.left_alone_s:
            what = f"{device} gets no inference requests for the next {worker.left_alone_s} s"
            yield Finding("warn", what, printable(worker.reason))


def _check_identity(device: str, folder: Path) -> Finding:
    try:
        identity = Trust(folder, system_moment).statistics()
    except (IdentityUnusable, SecretUnusable) as error:
        return Finding("missing", f"identity: {error}")
    what = (
        f"identity: {identity.role} {identity.name} of fleet {identity.fleet}, certificate {identity.standing}, "
        f"{identity.days_left:.0f} days left"
    )
    if identity.name != device or identity.role != "device":
        return Finding(
            "missing",
            what,
            f"this device is {device}; get an identity for it with `flockmq fleet enroll`",
        )
    if identity.standing in {CertificateStatus.REVOKED, CertificateStatus.EXPIRED}:
        advice = f"other devices refuse it: delete {folder}, and run `flockmq fleet enroll` with a new code"
        return Finding("warn", what, advice)
    if identity.expiring or identity.standing != CertificateStatus.GOOD:
        return Finding("warn", what, "; ".join(identity.expiring) or "set this device's clock")
    return Finding("ok", what)


def _check_operator(folder: Path, device_folder: Path) -> Finding:
    """Check the operator identity that the web page uses to roll back models. The device also runs without it."""
    advice = "until this is fixed, the dashboard cannot roll models back"
    try:
        trust = Trust(device_folder, system_moment)
        certificate = OperatorIdentity(folder, device_folder, trust).check()
    except (IdentityUnusable, SecretUnusable) as error:
        return Finding("warn", f"operator in [http]: {error}", advice)
    days_left = (certificate.not_after_ms - trust.moment().now_ms) / DAY_MS
    what = f"operator in [http]: {certificate.identity.name}, {days_left:.0f} days left"
    return Finding("ok", what)


def _check_users(config: Config) -> Iterator[Finding]:
    assert config.users is not None
    try:
        users = read_users(Path(config.users.file)).users
    except UsersUnusable as error:
        yield Finding("missing", f"users: {error}")
        return
    closed = not users and config.users.anonymous == "refused"
    advice = (
        "no client can connect until you add a user with `flockmq user add NAME`" if closed else ""
    )
    what = f"users: {len(users)} with a password; clients without a name: {config.users.anonymous}"
    yield Finding("warn" if closed else "ok", what, advice)
    if not is_loopback(config.broker.host):
        yield Finding(
            "warn",
            f"passwords travel unencrypted to {config.broker.host}",
            "anyone on that network can read them: listen on 127.0.0.1, and let remote clients connect with [tls]",
        )


def _check_amqtt(table: AmqttConfig, config: Config, *, is_running: bool) -> Iterator[Finding]:
    from flockmq_agent.fleet.network.embedded_amqtt.settings import read_settings  # noqa: PLC0415 - amqtt takes long to import

    try:
        settings = read_settings(table, config)
    except FlockmqError as error:
        yield Finding("missing", str(error))
        return
    yield Finding("ok", "amqtt's configuration")
    if not is_running:
        yield from (check_port(*at, settings.key(name)) for name, at in settings.addresses.items())


def _check_plugins(plugins: dict[str, dict[str, Any]]) -> Finding:
    from flockmq_broker.api.security import check_plugins  # noqa: PLC0415 - amqtt takes long to import

    try:
        check_plugins(plugins)
    except PluginError as error:
        return Finding("missing", f"plugin {error}")
    return Finding("ok", f"plugins: {', '.join(plugins)}")


def _check_factory(
    what: str, factory: str, device: str, options: dict[str, Any], kind: type[object]
) -> Finding:
    """Check that a factory returns an object of the right kind; for a sensor with a model, also check the model.

    Raises:
        FactoryFailed: The factory raised an exception, perhaps because another program uses its camera or port.
    """
    try:
        instead = INSTEAD if kind is Features else {}
        instance = call_factory(factory, device, options, kind, instead)
        if isinstance(instance, ChecksModel):
            asyncio.run(instance.check_model())
    except FactoryFailed:
        raise
    except AgentError as error:
        return Finding("missing", f"{what}: {error}")
    return Finding("ok", f"{what}: {factory}")


def check_models(directory: str | None) -> Finding:
    """Check the model packages in a folder; if None, the packages that ship with flockmq."""
    try:
        files = PackageFolder(directory)
    except AgentError as error:
        return Finding("missing", f"models: {error}")
    names = sorted(f"{package.draft.name} {package.draft.version}" for package in files.packages)
    what = f"models: {', '.join(names) or 'none here'}"
    if files.problems:
        return Finding("warn", what, "; ".join(files.problems))
    return Finding("ok", what)


def _check_secrets(what: str, make: Callable[[], object]) -> Finding:
    try:
        make()
    except SecretUnusable as error:
        return Finding("missing", f"{what}: {error}")
    return Finding("ok", f"{what}: its secrets are readable only by this user")


def _check_neighbourhood(config: Config) -> Iterator[Finding]:
    configured, seeds = len(config.neighbour), len(config.discovery.seeds)
    mdns = config.discovery.mdns
    sources = f"{configured} configured, {seeds} seeds, mDNS {'on' if mdns else 'off'}"
    yield Finding("ok", f"topology {config.kind}: {sources}")
    own = {port: key for key, (_, port) in config.listeners().items()}
    for neighbour in config.neighbour:
        if is_loopback(neighbour.host) and (neighbour.port or config.links_port) in own:
            key = own[neighbour.port or config.links_port]
            yield Finding(
                "warn",
                f"[[neighbour]] {neighbour.name} is this device itself ({key})",
                "correct its port",
            )
    host = config.broker.host if config.tls is None else config.tls.host
    hosts = [neighbour.host for neighbour in config.neighbour]
    hosts += [parse_address(seed).host for seed in config.discovery.seeds]
    if host == "0.0.0.0" and needs_ipv6(hosts):  # noqa: S104 - the address is compared, not bound
        yield Finding(
            "warn", "the network uses IPv6, but links are accepted only over IPv4", IPV6_REMEDY
        )
    if not mdns:
        return
    try:
        addresses = asyncio.run(own_addresses(host))
        for address in addresses:
            _try_multicast(address)
    except (OSError, ValueError) as error:
        yield Finding(
            "warn",
            f"mDNS cannot be used on {host}: {error}",
            "set seeds in [discovery]; in a container, use the host's network",
        )
    else:
        yield Finding("ok", f"mDNS can be sent from {', '.join(addresses)}")


def _try_multicast(address: str) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        interface = socket.inet_aton(address)
        probe.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, interface)
        probe.setsockopt(
            socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(MDNS_GROUP) + interface
        )
        probe.sendto(b"", (MDNS_GROUP, 9))
