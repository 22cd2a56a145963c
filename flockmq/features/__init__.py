"""The optional features of a device, one in each folder. `part_table.py` lists the parts that they add.

The built-in agent (`flockmq_agent`) imports none of them. Each entry imports only those in the groups below it:

    hall/              robots' commands, such as speed limits, and the record of their stops
    inference_server/  the fleet's models over KServe's Open Inference Protocol
    learning/          teaches a device new labels, and refits a model's last layer
    sites/             joins the meshes of several sites through a backbone broker

    http/              the dashboard, health and metrics

    commissioning.py   checks and saves an operator's change of zones or of a camera's geometry
    mqtt_sensors/      turns the messages of MQTT clients into readings, scans and poses

    cameras/           cameras as sensors, and images as the inputs of a model
    floor_tracker/     turns detections on the floor into tracks with ids that the fleet shares

    history/           stored values and events
    home_assistant/    shows a device's values in Home Assistant
    hourly_counts/     publishes counts by the hour
    junctions/         the sensor and the model inputs of road junctions that forecast their traffic
    offloading/        runs a model, or some of its stages, on other devices
    power/             a board's measured power, and the energy for a result
    rules/             rules, with their alerts, commands and webhooks
    tracking/          the mathematics that all trackers share
"""
