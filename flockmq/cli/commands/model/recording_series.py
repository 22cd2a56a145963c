"""Replays the recordings of one `flockmq model try`, one after the other.

Each recording gets a new device, so no label, window or model state passes from one to the next. That also holds for
recordings that were joined into one file. The times of runs count on through all recordings. Those of gaps count from
the start of their own recording, as the recorder has reported them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from flockmq.cli.commands.messages.recording import open_recording
from flockmq.cli.commands.model.comparison import count_reason
from flockmq.cli.commands.model.frozen_frames import with_backdated_freezes
from flockmq.cli.commands.model.recorded_device import RecordedDevice
from flockmq.cli.commands.model.recorded_picture import OtherCameraError
from flockmq.cli.commands.model.recording_start import RecordingStart
from flockmq.cli.commands.model.trial_settings import read_labels
from flockmq.cli.output.text import count_of, print_line, printable
from flockmq_agent.contract.errors import ConfigError, RecordingError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence
    from pathlib import Path

    from flockmq.cli.commands.messages.recording import Recording
    from flockmq.cli.commands.model.recorded_device import ModelRun
    from flockmq.cli.commands.model.recorded_picture import PictureForm, RecordedPicture
    from flockmq.cli.commands.model.trial_settings import TrialSettings
    from flockmq.cli.output.message_line import MessageLine
    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.interfaces.backend import Backend


class _Replayed(NamedTuple):
    name: str
    from_s: float
    to_s: float
    usable_runs: int
    why_unusable: str


class RecordingSeries:
    """The recordings of one command, and what their replay has shown.

    Args:
        paths: The files.
        settings: The settings of the recorded devices.
        labels: The values of --label.
        form: The form of exported pictures.

    Raises:
        RecordingError: A file is missing.
    """

    def __init__(
        self,
        paths: Sequence[Path],
        settings: TrialSettings,
        labels: Sequence[str],
        form: PictureForm,
    ) -> None:
        self._paths, self._settings, self._labels, self._form = paths, settings, labels, form
        self._sizes_bytes = [_size_bytes(path) for path in paths]
        self._fraction_read: Callable[[], float | None] = lambda: None
        self._replayed: list[_Replayed] = []
        self._resized_from: set[tuple[int, int]] = set()
        self._search_s = 0.0
        self.devices: set[str] = set()
        """The ids of the recorded devices."""
        self.exported_picture: RecordedPicture | None = None
        """An input that has exported a picture. Those of later recordings take its form."""
        self.gaps: list[str] = []
        """A sentence for each thing that is missing in the recordings."""

    @property
    def seconds(self) -> float:
        """The length of the recordings that have been replayed."""
        return self._replayed[-1].to_s if self._replayed else 0.0

    @property
    def fraction_read(self) -> float | None:
        """The fraction of all files that has been read; None if that is unknown. Any thread may ask."""
        try:
            return self._fraction_read()
        except (ValueError, OSError):  # the file has just been closed
            return None

    def replay(
        self, backends: Sequence[tuple[str, Backend | None]], take: Callable[[ModelRun], str]
    ) -> None:
        """Run all recordings through the versions.

        Args:
            backends: The versions, as for `RecordedDevice`.
            take: Gets each run. It returns why the run is of no use, or else an empty text.

        Raises:
            ConfigError: The configuration is invalid, or its inputs do not fit a version.
            RecordingError: A recording cannot be read, or no run is of use.
        """
        for index, path in enumerate(self._paths):
            with open_recording(path) as recording:
                self._follow_progress(index, recording)
                for number, messages in enumerate(recording.parts(), 1):
                    name = str(path) if number == 1 else f"recording {number} in {path}"
                    try:
                        self._replay_one(name, messages, backends, take)
                    except OtherCameraError as error:
                        raise RecordingError(f"{name} cannot be used: {error}") from None
                    which = "" if number == 1 else f" (in recording {number} of that file)"
                    self.gaps += [warning + which for warning in recording.warnings()]
        if not any(replayed.usable_runs for replayed in self._replayed):
            first = self._replayed[0]
            what = "inputs" if backends[0][1] is None else "result"
            for gap in self.gaps:  # it may be the cause
                print_line(gap)
            raise RecordingError(f"{first.name} gives no {what}: {first.why_unusable}")

    def describe(self) -> Iterator[str]:
        """Yield a line for each of several recordings."""
        for name, from_s, to_s, runs, _ in self._replayed if len(self._replayed) > 1 else ():
            yield f"  {printable(name)}: {count_of(runs, 'run')}, from {from_s:.1f} to {to_s:.1f} s"

    def warnings(self) -> Iterator[str]:
        """Yield a line for each flaw of the recordings."""
        yield from self.gaps
        for replayed in self._replayed:
            if not replayed.usable_runs:
                yield printable(f"warning: {replayed.name} adds nothing: {replayed.why_unusable}")
        if self._search_s:
            yield (
                f"warning: in the first {self._search_s:g} s of a recording, the rows of places may differ from the "
                "device's, since it lacks the earlier scans that were not yet shared, and the places that were given up"
            )
        for height, width in sorted(self._resized_from):
            yield (
                f"warning: the camera's frames were recorded at {width} x {height} and are resized again here, so "
                "they differ from those on a device"
            )

    def _follow_progress(self, index: int, recording: Recording) -> None:
        sizes = self._sizes_bytes
        before, total = sum(sizes[:index]), sum(sizes)
        if all(sizes):  # a pipe has no size
            self._fraction_read = lambda: (
                (before + sizes[index] * (recording.fraction_read or 0)) / total
            )

    def _replay_one(
        self,
        name: str,
        messages: Iterator[MessageLine],
        backends: Sequence[tuple[str, Backend | None]],
        take: Callable[[ModelRun], str],
    ) -> None:
        start = RecordingStart(with_backdated_freezes(messages))
        config = self._settings.config(start, name)
        device = RecordedDevice(config, backends, read_labels(self._labels, config), self._form)
        if self._form.is_given and not device.pictures:
            raise ConfigError(
                "--size, --mean and --deviation are for images, but [model] has no image input; remove them"
            )
        if self.exported_picture and (tensor := self.exported_picture.exported_tensor):
            for picture in device.pictures.values():
                picture.export_as(tensor)
        from_s, usable_runs = self.seconds, 0
        problems: dict[str, int] = {}
        for model_run in device.run(start):
            if problem := take(model_run._replace(at_s=round(from_s + model_run.at_s, 9))):
                count_reason(problems, problem)
            else:
                usable_runs += 1
        why = "" if usable_runs else _why_unusable(device, config, problems)
        self._replayed.append(_Replayed(name, from_s, from_s + device.seconds, usable_runs, why))
        self.devices.add(config.device)
        self._search_s = max(self._search_s, device.search_s)
        for picture in device.pictures.values():
            if picture.resized_from:
                self._resized_from.add(picture.resized_from)
            if usable_runs and picture.exported_tensor:
                self.exported_picture = picture


def _size_bytes(path: Path) -> int:
    try:
        return path.stat().st_size
    except OSError as error:
        raise RecordingError(f"the recording {path} cannot be read: {error.strerror}") from None


def _why_unusable(device: RecordedDevice, config: Config, problems: Mapping[str, int]) -> str:
    if not device.sites:
        return "it has no messages from devices; record all topics, without a FILTER and without a prefix"
    if config.site not in device.sites:
        return f"it was recorded at the site {min(device.sites)}, but {config.device} belongs to {config.site}"
    for picture in device.pictures.values():
        if lack := picture.describe_lack():
            return lack
    if problems:
        return max(problems, key=problems.__getitem__)
    return device.missing() or "the model never runs; record for longer"
