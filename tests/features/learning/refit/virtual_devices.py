"""Drives the rounds of a refit on virtual time, with real fitters behind imitated devices."""

import msgspec
import numpy as np

from flockmq.features.learning.refit.answer_folder import AnswerFolder
from flockmq.features.learning.refit.classifier import cpu_variants, version_id
from flockmq.features.learning.refit.fitter_process import DeviceFitter, FitterSettings
from flockmq.features.learning.refit.messages import Reply
from flockmq.features.learning.refit.next_version import check_layers
from flockmq.features.learning.refit.rounds import Refit
from tests.features.learning.refit.classifiers import NAMES, input_of, pictures

WITHIN_S = 600


def keep_answers(folder, draft, some, shown):
    """Store pictures with a teacher's answers, as a device does."""
    answers = AnswerFolder(folder / "answers")
    (tensor,) = draft.options.describe_inputs([draft.inputs[0].info])
    for picture, best in zip(some, shown, strict=True):
        answers.add(version_id(draft), input_of(picture), tensor, np.eye(len(NAMES))[best])


def fitter_of(folder, package):
    draft, kind = package.draft, cpu_variants(package.draft)[0].kind
    sources = str(folder / "answers"), str(folder / "lessons"), 0.2
    settings = FitterSettings(kind, draft.options, version_id(draft), *sources)
    return DeviceFitter(settings, package.read(kind), lambda _: None)


class VirtualDevice:
    """Takes `job_s` for each job. A test may replace `tamper` and `answers`."""

    def __init__(self, folder, package, count, seed, *, classes=None, relabel=lambda shown: shown):
        some, shown = pictures(count, seed, classes)
        keep_answers(folder, package.draft, some, relabel(shown))
        self.fitter = fitter_of(folder, package)
        self.job_s = 5.0
        self.tamper = lambda result: result
        self.answers = lambda request: True
        self._number = self._result = self._done_s = None

    def reply(self, request, now_s):
        if not self.answers(request):
            return None
        if not request.session:
            return Reply(session="session")
        if request.job is not None and request.number != self._number:
            self._number, self._done_s = request.number, now_s + self.job_s
            self._result = self.tamper(self.fitter.do(request.job))
        is_done = request.job is None and now_s >= self._done_s
        reply = Reply(result=self._result if is_done else None)
        return msgspec.json.decode(msgspec.json.encode(reply), type=Reply)


class VirtualFleet:
    """Devices `d0`, `d1` and so on with the same number of examples."""

    def __init__(self, folder, package, devices, count=40, **options):
        self.folder, self.package = folder, package
        self.devices = {}
        for number in range(devices):
            self.add(count, **options.get(f"d{number}", options.get("each", {})))
        self.now_s = 0.0
        self.said = []

    def add(self, count, **options):
        name = f"d{len(self.devices)}"
        seed = len(self.devices) + 1
        self.devices[name] = VirtualDevice(self.folder / name, self.package, count, seed, **options)

    def refit(self):
        """Return the outcome. A reply takes 0.1 s, waiting for a result 2 s, and silence 10 s."""
        version, shape = version_id(self.package.draft), check_layers(self.package)
        rounds = Refit(self.devices, version, shape, WITHIN_S, lambda: self.now_s, self.said.append)
        exchange, reply = rounds.run(), None
        while True:
            try:
                device, request = exchange.send(reply)
            except StopIteration as end:
                return end.value
            assert 0 <= rounds.progress()[1] <= 1
            reply = self.devices[device].reply(request, self.now_s)
            is_waiting = reply is not None and request.job is None and reply == Reply()
            self.now_s += 10 if reply is None else 2 if is_waiting else 0.1

    def has_said(self, text):
        return any(text in sentence for sentence in self.said)
