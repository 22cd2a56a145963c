"""`flockmq demo hall`: three robots and two cameras in a warehouse, each device in its own process.

    command     the command itself, and its result
    story       the chapters, each with its captions and its check
    fleet       the devices' folder and processes, and the operator who publishes models
    hardware    the sensors and drives, as MQTT clients of their devices
    referee     the invariants, checked by the true state of the hall
    timeline    the recent scans, reports and lags, for the referee
    policy      the robots' safety settings, and what each version of the model allows
    simulation  the people, the robots' motion, and the close calls
    sight       what a sensor sees between the shelves
    layout      the hall's dimensions

`flockmq_agent/apps/hall/devices/` has each device's device.toml, hall.toml, and the model's versions
(`tools/hall_files.py`). Only people, sensors and drives are simulated. The devices load no code of this package.
"""
