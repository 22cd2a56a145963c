"""Fetches the files of a version that a device needs.

These are the CPU variant, the labels file if the version has one, and the Edge TPU variant if the device has an Edge
TPU. The last is optional: if no device has it now, the version runs on the CPU until it arrives. Missing and damaged
files are reported on `model-status/`. Errors raise `RetryLaterError`; chunks already fetched are kept for the next
attempt.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from typing import TYPE_CHECKING, Final

from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.versions import ModelFile
from flockmq_agent.models.errors import RetryLaterError, TransferError
from flockmq_agent.models.limits import COMPILED_STALE_S
from flockmq_agent.models.packages.library import FETCH_RETRY_S
from flockmq_broker.api.runtime import get_logger, run_while_progressing, start_task

if TYPE_CHECKING:
    from flockmq_agent.engine.failover_client import FailoverClient
    from flockmq_agent.models.file_digests import FileDigests
    from flockmq_agent.models.packages.library import ModelLibrary
    from flockmq_agent.models.rollout.acceptance import AcceptedManifest
    from flockmq_agent.models.rollout.status_reporter import ModelStatusReporter

logger = get_logger(__name__)

MISSING_AFTER_S: Final = 0.5
"""A fetch is reported only if it takes this long, since every device checks and stores each status. An estimate."""


class VersionFetcher:
    """Fetches the files of one model's versions.

    Args:
        library: Provides the files.
        client: Knows whether there is an Edge TPU.
        reporter: Publishes what is missing.
    """

    def __init__(
        self, library: ModelLibrary, client: FailoverClient, reporter: ModelStatusReporter
    ) -> None:
        self._library = library
        self._client = client
        self._reporter = reporter
        self._compiled_problem = ""
        """Why the last fetch of an Edge TPU file failed, so that each reason is logged once."""

    async def fetch(self, accepted: AcceptedManifest) -> dict[Kind, ModelFile]:
        """Return the files that this device needs. Wait until they can be fetched.

        Raises:
            RetryLaterError: They cannot be fetched or stored.
        """
        variants = [accepted.variant]
        for variant in accepted.manifest.variants:
            traits = variant.kind.traits
            if traits.accelerator and not traits.has_own_worker and variant.kind.is_installed:
                variants.append(variant)
        files = {variant.kind: await self._fetch(accepted, variant.content) for variant in variants}
        await self.fetch_labels(accepted)
        return files | await self.fetch_compiled(accepted)

    async def fetch_labels(self, accepted: AcceptedManifest) -> None:
        """Fetch the version's file of labels, if it has one. Wait until it can be fetched.

        Raises:
            RetryLaterError: It cannot be fetched or stored.
        """
        if accepted.manifest.labels is not None:
            await self._fetch(accepted, accepted.manifest.labels)

    async def fetch_compiled(self, accepted: AcceptedManifest) -> dict[Kind, ModelFile]:
        """Return the Edge TPU file by kind; empty if it cannot be fetched now, or would not be used."""
        compiled = accepted.manifest.variant(Kind.EDGETPU)
        if compiled is None or not self._client.wants_compiled:
            return {}
        deltas = accepted.manifest.deltas
        there = partial(self._library.chunks_there, compiled.content, deltas)
        try:
            file = await run_while_progressing(
                self._read(accepted, compiled.content), there, COMPILED_STALE_S
            )
        except (TransferError, TimeoutError) as error:
            problem = f"version {accepted.manifest.version}: {str(error) or 'no device has it'}"
            if problem != self._compiled_problem:
                logger.warning(
                    "inference runs on the CPU until the Edge TPU file arrives; %s", problem
                )
            self._compiled_problem = problem
            return {}
        self._compiled_problem = ""
        return {compiled.kind: file}

    async def _fetch(self, accepted: AcceptedManifest, content: FileDigests) -> ModelFile:
        """Return a required file, waiting until it is fetched. Raises RetryLaterError."""
        notice = start_task(self._report_missing(accepted, content), "reporting a missing file")
        try:
            return await self._read(accepted, content)
        except TransferError as error:
            self._reporter.count(error.reason, str(error))
            self._reporter.publish(accepted, "missing", str(error))
            raise RetryLaterError(FETCH_RETRY_S) from None
        finally:
            notice.cancel()

    async def _report_missing(self, accepted: AcceptedManifest, content: FileDigests) -> None:
        await asyncio.sleep(MISSING_AFTER_S)
        if not await asyncio.to_thread(self._library.is_here, content):
            text = f"fetching {content.size_bytes:,} bytes from other devices"
            self._reporter.publish(accepted, "missing", text, logging.INFO)

    async def _read(self, accepted: AcceptedManifest, content: FileDigests) -> ModelFile:
        """Return a file, waiting until it is fetched. Raises TransferError."""
        decayed = partial(self._decayed, accepted)
        data = await self._library.read(content, accepted.manifest.deltas, decayed)
        return ModelFile(data, content.sha256)

    def _decayed(self, accepted: AcceptedManifest) -> None:
        """Report that a file on disk no longer matches its digest."""
        text = "decayed: a file on disk is damaged; its bad chunks are fetched again"
        self._reporter.count("decayed", text)
        self._reporter.publish(accepted, "missing", text)
