"""Payloads with the structure that the documentation of Tasmota, zigbee2mqtt, ESPHome and Frigate shows.

tasmota.github.io/docs (the page of each sensor, "JSON Status Responses", "MQTT") and
www.zigbee2mqtt.io/guide/usage/mqtt_topics_and_messages.html.
"""

TIME = '"Time":"2024-03-01T12:00:00"'

SHOWN = [
    ("tele/th/SENSOR", f'{{{TIME},"AM2301":{{"Temperature":24.6,"Humidity":58.2}},"TempUnit":"C"}}',
     "AM2301.Temperature", 24.6),
    ("tele/boiler/SENSOR",
     (f'{{{TIME},"DS18B20-1":{{"Id":"00000566CC39","Temperature":63.3}},'
     '"DS18B20-2":{"Id":"0000059352D4","Temperature":41.0},"TempUnit":"C"}'), "DS18B20-2.Temperature", 41.0),
    ("tele/air/SENSOR",
     (f'{{{TIME},"BME680":{{"Temperature":24.5,"Humidity":33.0,"DewPoint":7.1,"Pressure":987.7,"Gas":1086.43}},'
     '"PressureUnit":"hPa","TempUnit":"C"}'), "BME680.Gas", 1086.43),
    ("tele/light/SENSOR", f'{{{TIME},"BH1750":{{"Illuminance":79}}}}', "BH1750.Illuminance", 79),
    ("tele/tank/SENSOR", f'{{{TIME},"SR04":{{"Distance":16.754}}}}', "SR04.Distance", 16.754),
    ("tele/dust/SENSOR",
     f'{{{TIME},"PMS5003":{{"CF1":7,"CF2.5":9,"CF10":11,"PM1":7,"PM2.5":9,"PM10":11}}}}', "PMS5003.PM2.5", 9),
    ("tele/office/SENSOR",
     f'{{{TIME},"MHZ19B":{{"Model":"B","CarbonDioxide":424,"Temperature":19.0}},"TempUnit":"C"}}',
     "MHZ19B.CarbonDioxide", 424),
    ("tele/plug/SENSOR",
     (f'{{{TIME},"ENERGY":{{"TotalStartTime":"2023-01-01T00:00:00","Total":514.153,"Yesterday":1.495,"Today":0.537,'
     '"Period":0,"Power":56,"ApparentPower":92,"ReactivePower":73,"Factor":0.61,"Voltage":234,"Current":0.392}}'),
     "ENERGY.Power", 56),
    ("tele/meter/SENSOR",
     f'{{{TIME},"ENERGY":{{"Total":[2.813,0.254],"Power":[52,5],"Voltage":235,"Current":[0.278,0.044]}}}}',
     "ENERGY.Power.1", 5),
    ("tele/lamp/STATE",
     (f'{{{TIME},"Uptime":"1T02:33:26","UptimeSec":95606,"Heap":25,"SleepMode":"Dynamic","Sleep":50,"LoadAvg":19,'
     '"MqttCount":1,"POWER":"ON","Wifi":{"AP":1,"SSId":"home","Channel":6,"RSSI":84,"Signal":-58}}'), "POWER", True),
    ("stat/pump/POWER", "OFF", "value", False),
    ("tele/pump/LWT", "Online", "state", "Online"),
    ("zigbee2mqtt/bedroom", '{"temperature":27.34,"humidity":44.72}', "temperature", 27.34),
    ("zigbee2mqtt/button", '{"action":"single"}', "action", "single"),
    ("zigbee2mqtt/stairs", '{"occupancy":true}', "occupancy", True),
    ("zigbee2mqtt/bulb", '{"state":"ON","brightness":215,"color_temp":325}', "state", True),
    ("zigbee2mqtt/window", '{"contact":false,"linkquality":152,"battery":100,"voltage":3045}', "contact", False),
    ("zigbee2mqtt/0x00158d00036c1821",
     '{"temperature":22.75,"linkquality":97,"humidity":55.43,"pressure":1000.6,"battery":null}', "pressure", 1000.6),
    ("zigbee2mqtt/leak", '{"battery":"100.00","voltage":3045,"linkquality":99,"water_leak":false}', "battery", 100.0),
    ("zigbee2mqtt/heating",
     ('{"local_temperature":20.5,"system_mode":"off","occupied_heating_setpoint":21,"last_seen":"2024-03-01T12:00:00Z",'
     '"update":{"state":null}}'), "system_mode", "off"),
    ("zigbee2mqtt/blind", '{"position":60,"state":"OPEN"}', "position", 60),
    ("probe/sensor/cellar_temperature/state", "18.7", "value", 18.7),
    ("frigate/door/person", "2", "value", 2),
]  # fmt: skip
"""Topic, payload, where a value is in the payload, and the value in the reading."""
