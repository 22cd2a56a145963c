"""Images from a device's cameras. No image is kept or shown unless the sensor's `pictures` option allows it.

part    keeps the best image of each object, and shows the newest frame
live    live views, which cost nothing while nobody watches
store   the files, within `pictures_mb` and `days`
jpeg    encodes images; needs OpenCV
limits  limits, with the reason for each number
"""
