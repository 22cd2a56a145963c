"""Limits of a refit, each with its reason."""

from typing import Final

ROUNDS: Final = 5
"""Rounds of fitting and combining. With seven unequal devices, one round gave two thirds of the gain of five
(measured)."""
EXAMPLES_MIN: Final = 100
"""Minimum number of examples in the whole fleet. Half as many gave less than half of the gain (measured)."""
DEVICE_EXAMPLES_MIN: Final = 10
"""Minimum number of examples on a device. With fewer, its update and its verdict would be mostly noise."""
HELD_BACK_MIN: Final = 2
"""Minimum number of those that the device holds back, and of the things that they show."""
CLASS_EXAMPLES_MIN: Final = 5
"""Two classes need this many examples each, or the model would learn to give one answer. An estimate."""
PROTECTED_FROM: Final = 4
"""Minimum number of devices with which the trimmed mean discards the values of one dishonest device."""
CHANGE_VALUES_MAX: Final = 88_000
"""Maximum number of weights that a refit changes: 68 classes of MobileNet-V2. As float16 in base64, they fit into one
signed message of 248 KiB."""
CLASSES_MAX: Final = 1_024
"""Maximum number of classes in a message."""
REASONS_MAX: Final = 8
"""Maximum number of reasons that a device gives for unused examples."""
ANSWER_BYTES_MAX: Final = 128 * 1024 * 1024
"""Maximum size of a device's kept answers: 880 pictures of 224 x 224 for a quantised model, or 440 for another."""
ANSWER_INTERVAL_S: Final = 60.0
"""Once a device has all its answers, it replaces one at this interval. They then span hours, and spare an SD card."""
