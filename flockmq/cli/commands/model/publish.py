"""`flockmq model publish` and `rollback`: publishes the version that the fleet is to run.

`flockmq/models/publishing` does the work. Without an identity the manifest is unsigned, and only
devices with `unsigned = true` accept it.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq.cli.commands.model.output_ranges import describe_bounds
from flockmq.cli.commands.model.package_names import find_package
from flockmq.cli.commands.model.version_notes import notes_on
from flockmq.cli.commands.model.wait import wait_for_verdict, wait_for_version
from flockmq.cli.output.text import count_of, print_line
from flockmq.models.publishing.device_calls import devices_with
from flockmq.models.publishing.lineage import Lineage
from flockmq.models.publishing.rollback import prepare_rollback
from flockmq.models.publishing.signing import (
    PublishResult,
    publish_signed,
    sign_package,
    topics_of,
)
from flockmq.models.publishing.site_rollout import publish_to_sites
from flockmq.models.publishing.upload import upload
from flockmq_agent.contract.errors import ModelUnusable, NoDevice
from flockmq_agent.contract.pending_change import OutcomeUnknown
from flockmq_agent.core.signed_documents.retained import fetch_retained
from flockmq_agent.core.signed_documents.signer import Signer
from flockmq_agent.models.file_digests import sha256_of
from flockmq_broker.api.errors import IdentityUnusable
from flockmq_broker.api.topics import model_topic

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq.cli.connection.connect import Target
    from flockmq.models.publishing.signing import SignedVersion
    from flockmq_agent.core.signed_documents.retained import FleetSnapshot
    from flockmq_agent.models.packages.package import Package


UNSIGNED: Final = "not signed, since there is no --identity; only devices with unsigned = true in [model] accept it"


class PublishSettings(NamedTuple):
    """The options of `flockmq model publish`."""

    days: float
    """How long devices may adopt the version."""
    counter: int | None = None
    """The publication's counter; if None, one above the current counter."""
    after: int | None = None
    """Publish only if this is the current counter (compare-and-set); None publishes unconditionally."""
    first: bool = False
    """Publish only if the fleet has no version yet."""
    upload: bool = True
    """Upload the files to a device before publishing."""
    rollout: Mapping[str, float] = {}
    """Rollout settings that replace those of the package."""
    devices: int = 0
    """Wait until this many devices run the version."""
    wait_s: float = 0.0
    sites: tuple[str, ...] = ()
    """Publish to these sites through the backbone; if empty, to the connected device's site."""
    replace_cases: bool = False
    """Hold the version only to its own cases."""


def publish(package: str, target: Target, settings: PublishSettings) -> PublishResult:
    """Publish a version to the fleet.

    Raises:
        ModelMissing: The package does not exist, or a file is missing.
        ModelUnusable: The counter is too low, or too few devices run the version in time.
        IdentityUnusable: The identity is not an operator's.
        NoDevice: No device answers, or none accepts the version.
    """
    loaded = find_package(package).read_whole()
    if settings.sites:
        return _publish_to_sites(loaded, target, settings)
    fleet = asyncio.run(fetch_retained(target, topics_of(loaded.draft.name)))
    topic = model_topic(site=fleet.site, name=loaded.draft.name)
    if settings.first and topic in fleet.retained:
        print_line(
            f"nothing was published, since the fleet already has a version of {loaded.draft.name}"
        )
        return PublishResult(loaded.draft.name, fleet.site)
    draft = loaded.draft
    signed = _sign(loaded, fleet, target, settings)
    for note in notes_on(draft, fleet, target.identity):
        print_line(note)
    uploaded_bytes = 0
    if settings.upload:
        try:
            result = asyncio.run(upload(target, fleet, signed.payload, signed.manifest, loaded))
        except NoDevice as error:
            raise NoDevice(
                f"nothing was published: {error}; if a device has the files already, use --no-upload"
            ) from None
        uploaded_bytes = result.sent_bytes
        if uploaded_bytes:
            print_line(f"uploaded {uploaded_bytes:,} bytes to {result.device}")
            fleet = asyncio.run(fetch_retained(target, topics_of(draft.name)))
            if (
                signed.signer.counter(topic, fleet.retained.get(topic, b""))
                >= signed.manifest.counter
            ):
                # Another operator has published during the upload.
                signed = _sign(loaded, fleet, target, settings)
    awaits_all = settings.devices >= max(1, len(devices_with(fleet, "status")))
    try:
        published = asyncio.run(
            publish_signed(signed, target, loaded.folder, watches=not awaits_all)
        )
    except OutcomeUnknown as error:
        published = _await_confirmations(error, signed, target, settings.devices, settings.wait_s)
        published.uploaded_bytes = uploaded_bytes
        return published
    if signed.manifest.rollout.is_urgent:
        print_line(
            f"this goes back to version {draft.version}, so no later version's inputs, classes or test cases apply"
        )
    if signed.manifest.ranges_are == "inherited":
        for output in signed.manifest.results:
            if output.bounds:
                print_line(f"{describe_bounds(output)}, as in an earlier version")
    if inherited := len(signed.manifest.cases) - len(draft.cases):
        print_line(
            f"this version must also pass {count_of(inherited, 'test case')} of earlier versions"
        )
    print_line(published.describe(settings.days))
    published.uploaded_bytes = uploaded_bytes
    if settings.devices:
        published.running = _wait(signed, target, settings.devices, settings.wait_s)
    return published


def fetch_lineage(name: str, target: Target) -> Lineage:
    """Ask a device which versions of a model its fleet has run. Raises NoDevice."""
    fleet = asyncio.run(fetch_retained(target, topics_of(name)))
    return Lineage(name, fleet, Signer(target.identity, fleet.of_all_sites))


def _wait(signed: SignedVersion, target: Target, devices: int, wait_s: float) -> int:
    """Wait until enough devices run a version, and print and return their number."""
    site, name = signed.manifest.site, signed.manifest.name
    running = asyncio.run(
        wait_for_version(target, site, name, devices, wait_s, sha256_of(signed.data))
    )
    print_line(f"{count_of(running, 'device')} running it")
    return running


def _await_confirmations(
    doubt: OutcomeUnknown, signed: SignedVersion, target: Target, devices: int, wait_s: float
) -> PublishResult:
    """Wait for devices to run a version that may have been published. Raise `doubt` unless enough of them do."""
    if not devices:
        raise doubt
    print_line(f"warning: {doubt}")
    try:
        running = _wait(signed, target, devices, wait_s)
    except (ModelUnusable, NoDevice) as error:
        print_line(str(error))
        raise doubt from None
    manifest = signed.manifest
    return PublishResult(
        manifest.name, manifest.site, manifest.version, manifest.counter, running=running
    )


def _publish_to_sites(package: Package, target: Target, settings: PublishSettings) -> PublishResult:
    """Publish to several sites through the backbone; return the result for the first site."""
    _check_options(settings)
    target = target.at_backbone()
    published = asyncio.run(
        publish_to_sites(
            target,
            package,
            package.draft,
            settings.sites,
            settings.days,
            settings.after,
            options=settings.rollout,
            replace_cases=settings.replace_cases,
        )
    )
    for publication in published:
        print_line(publication.describe(settings.days))
    return published[0]


def rollback(
    name: str,
    version: str | None,
    target: Target,
    days: float,
    *,
    ignores_readers: bool = False,
    devices: int,
    wait_s: float,
) -> PublishResult:
    """Publish an earlier version with a new counter, and wait for the connected device and for `devices` in all.

    Raises:
        ModelUnusable: The connected device does not take the version, or too few devices run it in time.
        ModelMissing: The operator's identity folder has no such version.
        IdentityUnusable: There is no identity, or it is not an operator's.
        NoDevice: No device answers, or the device refuses the version.
    """
    identity = target.identity
    if identity is None:
        raise IdentityUnusable(
            "a rollback needs --identity, since that folder has the published versions; without an identity, publish "
            "the old package again with `flockmq model publish`"
        )

    prepared = asyncio.run(
        prepare_rollback(
            name, target, identity, version=version, days=days, ignores_readers=ignores_readers
        )
    )
    signed, fleet = prepared.earlier.signed, prepared.fleet
    notes = notes_on(signed.manifest, fleet, identity)
    try:
        published, lines = asyncio.run(prepared.publish())
    except OutcomeUnknown as error:
        return _await_confirmations(error, signed, target, devices, wait_s)
    for line in (*lines, *notes):
        print_line(line)
    if name in fleet.follows:
        digest = sha256_of(signed.data)
        asyncio.run(wait_for_verdict(target, fleet.device, signed.manifest, digest, wait_s))
    if devices:
        published.running = _wait(signed, target, devices, wait_s)
    return published


def _check_options(settings: PublishSettings) -> None:
    """Raise `ModelUnusable` if options are given that work only on a single site."""
    options = {
        "--counter": settings.counter is not None,
        "--first": settings.first,
        "--no-upload": not settings.upload,
        "--wait-for": settings.devices > 0,
    }
    if wrong := [name for name, is_given in options.items() if is_given]:
        raise ModelUnusable(
            f"{' and '.join(wrong)} cannot be used with --site; connect to a device of the site instead"
        )


def _sign(
    package: Package, fleet: FleetSnapshot, target: Target, settings: PublishSettings
) -> SignedVersion:
    """Sign a version, and warn if there is no identity."""
    draft, signer = package.draft, Signer(target.identity, fleet.of_all_sites)
    signer.check_after(model_topic(site=fleet.site, name=draft.name), settings.after)
    signed = sign_package(
        draft,
        package,
        settings.rollout,
        fleet,
        signer,
        settings.days,
        settings.counter,
        replace_cases=settings.replace_cases,
    )
    if target.identity is None:
        print_line(UNSIGNED)
    return signed
