"""`flockmq model list` and `status`: shows the published versions, and which version each device runs."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Final

import msgspec
from rich.table import Table

from flockmq.cli.commands.model.wait import wait_for_version
from flockmq.cli.output.tables import console_for_tables, escaped
from flockmq.cli.output.text import print_json, print_line, printable
from flockmq.models.publishing.history import find_superseded
from flockmq.models.publishing.signing import read_signed_manifest
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.contract.members import Member, read_member
from flockmq_agent.contract.messages import ModelStatus, PayloadInvalid, decode
from flockmq_agent.core.signed_documents.retained import fetch_retained
from flockmq_agent.core.signed_documents.selection import signature_text
from flockmq_agent.models.manifest import InvalidManifestError, status_name
from flockmq_agent.models.rollout.acceptance import ManifestRefusedError, manifest_digest
from flockmq_broker.api.runtime import wall_ms
from flockmq_broker.api.security import DAY_MS, ManifestSignatureError
from flockmq_broker.api.topics import classify, parse

if TYPE_CHECKING:
    from flockmq.cli.connection.connect import Target
    from flockmq_agent.core.signed_documents.retained import FleetSnapshot

MODELS: Final = "flock/v1/+/model/+"
LIVENESS: Final = "flock/v1/+/status/+"
STATUSES: Final = "flock/v1/+/model-status/+/+"


class PublishedModel(msgspec.Struct):
    """A published version."""

    name: str
    version: str = ""
    counter: int = 0
    signed_by: str = ""
    expires_ms: int = 0
    """Expiry of the manifest, in milliseconds since 1970."""
    files: dict[str, int] = {}
    """File size in bytes, by kind of file."""
    stages: tuple[str, ...] = ()
    problem: str = ""
    """Why the manifest is invalid. If set, only `name` is known."""


class DeviceModel(msgspec.Struct):
    """The state of a model, or of one of its stages, on a device."""

    device: str
    model: str
    running: str | None
    """The version that runs."""
    version: str
    """The version that `state` and `reason` refer to."""
    state: str
    """The state that the device reports, or `down` or `lost` if the device is."""
    reason: str
    refused: dict[str, int]
    """How many versions were refused, by reason."""
    unused_inputs: tuple[str, ...] = ()
    """The keys of `[model.inputs]` that the running version does not take."""


def list_models(target: Target, *, as_json: bool = False) -> None:
    """Print the published versions.

    Raises:
        NoDevice: No device answers.
    """
    fleet = asyncio.run(fetch_retained(target, [MODELS]))
    models = [_read_model(*item, target) for item in sorted(fleet.retained.items())]
    if as_json:
        print_json({"models": models})
        return
    table = Table(
        "model", "version", "counter", "signature", "expires in", "variants", "stages", box=None
    )
    for model in models:
        if model.problem:
            table.add_row(escaped(model.name), "[red]invalid[/red]", "", escaped(model.problem))
            continue
        days = (model.expires_ms - wall_ms()) / DAY_MS
        table.add_row(
            escaped(model.name),
            escaped(model.version),
            str(model.counter),
            escaped(signature_text(model.signed_by)),
            f"{days:.0f} days" if days > 0 else "[red]expired[/red]",
            ", ".join(f"{kind} {size:,} bytes" for kind, size in model.files.items()),
            ", ".join(model.stages),
        )
    _print_table(
        table, "no models; publish one with `flockmq swarm publish` or `flockmq model publish`"
    )


def _read_model(topic: str, payload: bytes, target: Target) -> PublishedModel:
    name = parse(topic).get("name", topic)
    try:
        manifest, signer = read_signed_manifest(payload, topic, target.identity)
    except (ManifestSignatureError, InvalidManifestError) as error:
        return PublishedModel(name, problem=str(error))
    return PublishedModel(
        name,
        manifest.version,
        manifest.counter,
        signer,
        manifest.expires_ms,
        {variant.kind: variant.content.size_bytes for variant in manifest.variants},
        tuple(stage.name for stage in manifest.stages),
    )


def status(
    target: Target,
    name: str | None,
    devices: int = 0,
    wait_s: float = 0.0,
    *,
    as_json: bool = False,
) -> None:
    """Print which version each device runs.

    Args:
        target: A device of the fleet.
        name: Show only this model and its stages; None shows all.
        devices: First wait until this many devices run the published version.
        wait_s: Timeout for that wait.
        as_json: Print JSON, including the published versions.

    Raises:
        NoDevice: No device answers.
        ModelUnusable: Too few devices run the version in time.
    """
    if devices:
        if name is None:
            raise ModelUnusable("--wait-for needs the name of a model")
        site = asyncio.run(fetch_retained(target, [])).site
        asyncio.run(wait_for_version(target, site, name, devices, wait_s))
    fleet = asyncio.run(fetch_retained(target, [MODELS, LIVENESS, STATUSES]))
    names = {name, *_stages_of(name, fleet, target)} if name is not None else None
    statuses = _read_statuses(fleet, names, _others_manifests(name, fleet))
    published = [
        (topic, payload)
        for topic, payload in sorted(fleet.retained.items())
        if classify(topic).name == "model" and name in {None, parse(topic)["name"]}
    ]
    if as_json:
        models = [_read_model(*item, target) for item in published]
        print_json({"devices": statuses, "models": models})
        return
    table = Table("device", "model", "running", "version", "state", "reason", box=None)
    for status in statuses:
        refused = ", ".join(f"{reason} ({count})" for reason, count in status.refused.items())
        unused = ", ".join(f"inputs.{key}" for key in status.unused_inputs)
        notes = status.reason, unused and f"unused: {unused}", refused and f"refused: {refused}"
        table.add_row(
            escaped(status.device),
            status.model,
            escaped(status.running or ("unknown" if status.state == "lost" else "none")),
            escaped(status.version),
            status.state if status.state == "active" else f"[yellow]{status.state}[/yellow]",
            escaped("; ".join(filter(None, notes))),
        )
    which = "a model" if name is None else f"model {name}; `flockmq model list` shows all"
    _print_table(table, f"no device has published the status of {which}")
    for topic, payload in published:
        _print_current(topic, payload, statuses, target)


def _read_statuses(
    fleet: FleetSnapshot, names: set[str] | None, others: set[str]
) -> list[DeviceModel]:
    """Return the valid statuses of the named models (None: all), except statuses of the manifests in `others`."""
    statuses = []
    for topic, payload in sorted(fleet.retained.items()):
        try:
            status = decode("model-status", payload)
        except PayloadInvalid:
            continue
        if not isinstance(status, ModelStatus) or status.manifest in others:
            continue
        if names is None or status.name in names:
            device = parse(topic)["device"]
            presence = fleet.retained.get(f"flock/v1/{fleet.site}/status/{device}")
            if (member := read_member(presence) if presence else Member()) is not None:
                absence = "" if member.state == "up" else member.state
                statuses.append(_device_model(device, status, absence))
    return statuses


def _device_model(device: str, status: ModelStatus, absence: str) -> DeviceModel:
    """Return a device's row. The status of a device that is `down` or `lost` is only its last word."""
    running = status.running or (status.version if status.state == "active" else None)
    if absence:
        reason = f"it last ran version {running}" if running else ""
        return DeviceModel(
            device, status.name, None, status.version, absence, reason, status.refused
        )
    return DeviceModel(
        device,
        status.name,
        running,
        status.version,
        status.state,
        status.reason,
        status.refused,
        status.unused_inputs,
    )


def _stages_of(name: str, fleet: FleetSnapshot, target: Target) -> list[str]:
    """Return the names under which a model's stages appear in statuses."""
    for topic, payload in fleet.retained.items():
        if classify(topic).name == "model" and parse(topic)["name"] == name:
            with contextlib.suppress(ManifestSignatureError, InvalidManifestError):
                manifest = read_signed_manifest(payload, topic, target.identity).manifest
                return [status_name(name, stage.name) for stage in manifest.stages]
    return []


def _others_manifests(name: str | None, fleet: FleetSnapshot) -> set[str]:
    """Return the manifest digests of all other models, since another model may be named like a stage of this one."""
    digests = set()
    for topic, payload in fleet.retained.items():
        if classify(topic).name == "model" and name not in {None, parse(topic)["name"]}:
            with contextlib.suppress(ManifestRefusedError):
                digests.add(manifest_digest(payload))
    return digests


def _print_current(topic: str, payload: bytes, statuses: list[DeviceModel], target: Target) -> None:
    """Print the published version if some device does not run it, or if it superseded this operator's version."""
    try:
        current, signer = read_signed_manifest(payload, topic, target.identity)
    except (ManifestSignatureError, InvalidManifestError):
        return  # `flockmq model list` shows the reason
    running = (current.version, "active")
    behind = any(s.model == current.name and (s.version, s.state) != running for s in statuses)
    own = find_superseded(target.identity, current) if target.identity is not None else None
    if behind or own is not None:
        print_line(
            f"{current.name}: version {printable(current.version)} is current, counter {current.counter}, "
            f"{signature_text(signer)}"
        )
    if own is not None:
        print_line(
            f"it replaced version {own.version}, which {target.identity} published at the same time; to run "
            f"version {own.version}, publish it again"
        )


def _print_table(table: Table, if_empty: str) -> None:
    if table.row_count:
        console_for_tables().print(table)
    else:
        print_line(if_empty)
