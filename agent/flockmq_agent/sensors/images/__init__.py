"""The pictures of a device's cameras. None is kept or shown unless `pictures` of the sensor allows that.

device_pictures  keeps the best picture of each object, and shows the newest one
album            the files, within `pictures_mb` and `days`
jpeg             encodes pictures; needs OpenCV
limits           limits, with the reason for each number
"""
