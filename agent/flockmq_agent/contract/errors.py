"""Errors of the agent package that are meant for the person who runs it.

    AgentError
    ├── ConfigError         `device.toml` cannot be used: missing, not TOML, an unknown key, a wrong value
    ├── SensorError         a sensor cannot be created or cannot continue: no trace, no camera
    ├── ModelMissing        a model's file or folder does not exist or cannot be read
    ├── ModelUnusable       a model's file, or one of its versions, is invalid
    ├── SettingUnusable     a setting has an invalid name or value, or somebody else has changed it
    ├── NoDevice            no broker, or no flockmq device, answers at an address
    ├── NoAnswer            no device answers for a model
    ├── NotTaught           a device cannot learn or forget a label now
    ├── NotAccepted         a broker refuses a message or a subscription
    └── RecordingUnusable   a file of recorded messages cannot be read or written

Each message is one line: what is wrong, where, and what to do. The command line prints it and exits with status 2.
Any other error that reaches the command line, except `broker.errors.FlockmqError`, is a bug. Errors that a running
device handles have their own types, such as `agent.infer.backend.InferenceError` and `agent.messages.PayloadInvalid`.
"""

from flockmq_broker.base.errors import FlockmqError


class AgentError(FlockmqError):
    """Base class of the errors for the person who runs the agent; the text is one line."""


class ConfigError(AgentError):
    """The configuration cannot be used. The text names the file, the key and what to write instead."""


class SensorError(AgentError):
    """A sensor cannot be created, or its source has ended."""


class ModelMissing(AgentError):
    """A model's file or folder is missing or unreadable."""


class ModelUnusable(AgentError):
    """A model's file or a version of it is invalid."""


class SettingUnusable(AgentError):
    """A setting has an invalid name or value, or somebody else has changed it."""


class NoDevice(AgentError):
    """No broker answers at an address, or it does not belong to a flockmq device."""


class NoAnswer(AgentError):
    """No device runs a model in time. The text has the reason."""


class NotTaught(AgentError):
    """A device cannot learn or forget a label now. The text has the reason."""


class NotAccepted(AgentError):
    """A broker refuses a message or a subscription. The text has its reason."""


class RecordingUnusable(AgentError):
    """A file of recorded messages cannot be read or written."""
