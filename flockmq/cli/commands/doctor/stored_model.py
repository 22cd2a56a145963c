"""Checks `[model.inputs]` against the versions in a device's state folder, for `flockmq doctor`.

A device starts with its last proven version, and then tries the last one that was published. The settings are an error
only if they fit neither, since the device then gives no results.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from flockmq.cli.commands.doctor.finding import Finding
from flockmq.cli.output.text import printable
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.short_forms import SHORT_FORMS
from flockmq_agent.core.signed_documents.history import read_stored
from flockmq_agent.core.signed_documents.kinds import MODEL
from flockmq_agent.engine.results import InputRefused
from flockmq_agent.engine.tensors.named_arrays import describe_unconfigured
from flockmq_agent.inference.local import field_inputs
from flockmq_agent.models.declared_inputs import declared_inputs, joined_names
from flockmq_agent.models.manifest import InvalidManifestError, read_manifest
from flockmq_agent.models.misspelt_keys import misspelt_keys
from flockmq_broker.api.security import ManifestSignatureError, manifest_in, read_envelope

if TYPE_CHECKING:
    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.config.tables.models import ModelConfig
    from flockmq_agent.models.manifest import Manifest


def check_stored_model(config: Config, model: ModelConfig) -> list[Finding]:
    """Name each stored version of the device's own model, and say whether the configured inputs fit it."""
    findings: list[Finding] = []
    for payload in filter(
        None, read_stored(Path(config.state) / MODEL.file, config.site, model.name)
    ):
        with suppress(ManifestSignatureError, InvalidManifestError):  # the device ignores it, too
            manifest = read_manifest(manifest_in(read_envelope(payload)))
            findings += [
                finding
                for finding in _check_version(config, model, manifest)
                if finding not in findings
            ]
    if not findings:
        return [Finding("ok", f"model {model.name}: no version is stored here yet")]
    if any(finding.state == "ok" for finding in findings):
        return findings
    return [finding._replace(state="missing") for finding in findings]


def _check_version(config: Config, model: ModelConfig, manifest: Manifest) -> list[Finding]:
    stored = printable(f"model {model.name}: version {manifest.version} is stored")
    joined = joined_names(manifest) if config.ask is not None and config.ask.stages else ()
    tensors = [tensor for tensor in declared_inputs(manifest) if tensor.name not in joined]
    if model.features != SHORT_FORMS["model"]["inputs"] or not tensors:
        return [Finding("ok", stored)]
    try:
        fields = field_inputs.make(config.device, model.options)
    except ConfigError:  # the check of the features names this error
        return [Finding("ok", stored)]
    fields.select(tensors)
    mismatch = describe_unconfigured(fields.keys, [tensor.name for tensor in tensors])
    if not mismatch and fields.picture is None:  # only the loaded model says how it takes pictures
        try:
            fields.fit(tensors)
        except InputRefused as refused:
            mismatch = refused.reason
    if mismatch:
        return [Finding("warn", f"{stored}, but [model] does not fit it: {printable(mismatch)}")]
    unused = ", ".join(f"inputs.{key}" for key in fields.unused_keys)
    return [
        Finding("ok", stored + (unused and f", and does not use {printable(unused)}")),
        *(
            Finding(
                "warn",
                printable(
                    f"model {model.name}: inputs.{key} is unused, and resembles inputs.{meant}; check its spelling"
                ),
            )
            for key, meant in misspelt_keys(fields.keys, fields.unused_keys)
        ),
    ]
