<launch>
  <arg name="namespace" default="/"/>
  <arg name="cmd_vel_in" default="cmd_vel_in"/>
  <arg name="cmd_vel" default="cmd_vel"/>
  <arg name="poses" default="poses"/>
  <arg name="detections" default="detections"/>
  <arg name="tf" default="tf"/>
  <arg name="stamped" default="false"/>
  <arg name="map_frame" default="map"/>
  <arg name="base_frame" default="base_link"/>
  <arg name="kind" default="person"/>
  <arg name="robot_radius_m" default="0.3"/>
  <arg name="object_radius_m" default="0.3"/>
  <arg name="acceleration_mps2" default="2.5"/>
  <arg name="command" default="local/speed"/>
  <arg name="host" default="127.0.0.1"/>
  <arg name="port" default="1883"/>
  <arg name="use_sim_time" default="false"/>

  <node pkg="flockmq_ros" exec="node" name="flockmq" namespace="$(var namespace)" output="screen">
    <remap from="cmd_vel_in" to="$(var cmd_vel_in)"/>
    <remap from="cmd_vel" to="$(var cmd_vel)"/>
    <remap from="poses" to="$(var poses)"/>
    <remap from="detections" to="$(var detections)"/>
    <remap from="/tf" to="$(var tf)"/>
    <remap from="/tf_static" to="$(var tf)_static"/>
    <param name="stamped" value="$(var stamped)"/>
    <param name="map_frame" value="$(var map_frame)"/>
    <param name="base_frame" value="$(var base_frame)"/>
    <param name="kind" value="$(var kind)"/>
    <param name="robot_radius_m" value="$(var robot_radius_m)"/>
    <param name="object_radius_m" value="$(var object_radius_m)"/>
    <param name="acceleration_mps2" value="$(var acceleration_mps2)"/>
    <param name="command" value="$(var command)"/>
    <param name="host" value="$(var host)"/>
    <param name="port" value="$(var port)"/>
    <param name="use_sim_time" value="$(var use_sim_time)"/>
  </node>
</launch>
