"""The agent's user-facing exceptions.

    AgentError
    ├── ConfigError         `device.toml` cannot be used: missing, not TOML, an unknown key, a wrong value
    ├── SensorError         a sensor cannot be created or cannot continue: no trace, no camera
    ├── ModelMissing        a model's file or folder does not exist or cannot be read
    ├── ModelUnusable       a model's file, or one of its versions, is invalid
    ├── SettingError        a setting has an invalid name or value, or somebody else has changed it
    ├── NoDevice            no broker, or no flockmq device, answers at an address
    ├── NoAnswer            no device answers an inference request
    ├── NotTaught           a device cannot learn or forget a label now
    ├── OperationRefused    an agent's operation is invalid, or beyond a limit
    ├── NotAcceptedError    a broker refuses a message or a subscription
    └── RecordingError      a file of recorded messages cannot be read or written

Each message is one line: what is wrong, where, and what to do. The command line prints it and exits with status 2. Any
other error that reaches the command line, except `FlockmqError`, is a bug. Errors that a running device
handles have their own types, such as `InferenceError` and `PayloadInvalid`.
"""

from flockmq_broker.api.errors import FlockmqError, InvalidOperation


class AgentError(FlockmqError):
    """Base class of the built-in agent's user-facing errors. The message is one line."""


class ConfigError(AgentError):
    """The configuration cannot be used. The message gives the file, the key and what to write instead."""


class SensorError(AgentError):
    """A sensor cannot be created, or its source has stopped."""


class ModelMissing(AgentError):
    """A model's file or folder is missing or unreadable."""


class ModelUnusable(AgentError):
    """A model's file or a version of it is invalid."""


class SettingError(AgentError):
    """A setting has an invalid name or value, or somebody else has changed it."""


class SettingKeysError(SettingError):
    """Some keys of a setting cannot be used, and the others do not depend on them."""

    def __init__(self, text: str, *keys: str) -> None:
        super().__init__(text)
        self.keys = keys


class NoDevice(AgentError):
    """No broker answers at an address, or the broker there is not a flockmq device."""


class NoAnswer(AgentError):
    """No device answered an inference request in time. The message gives the reason."""


class NotTaught(AgentError):
    """A device cannot learn or forget a label now. The message gives the reason."""


class OperationRefused(AgentError, InvalidOperation):
    """An agent's operation is invalid or beyond a limit, and has changed nothing. It is a `ValueError`."""


class NotAcceptedError(AgentError):
    """A broker refused a message or a subscription. The error text gives the broker's reason."""


class RecordingError(AgentError):
    """A file of recorded messages cannot be read or written."""
