<launch>
  <arg name="namespace" default="/" description="The namespace of the node and its topics."/>
  <arg name="cmd_vel_in" default="cmd_vel_in" description="The topic with the velocities to limit."/>
  <arg name="cmd_vel" default="cmd_vel" description="The topic that the drive reads."/>
  <arg name="poses" default="poses" description="The topic of a detector that publishes PoseArray."/>
  <arg name="detections" default="detections" description="The topic of a detector that publishes Detection3DArray."/>
  <arg name="tf" default="tf" description="The topic of transforms. If it is unused and base_frame begins with the namespace, /tf is read."/>
  <arg name="stamped" default="false" description="Whether velocities are TwistStamped, as in Nav2 from Kilted on."/>
  <arg name="map_frame" default="map" description="The frame of the fleet's map, an ancestor of base_frame."/>
  <arg name="base_frame" default="base_link" description="The frame of the robot."/>
  <arg name="kind" default="person" description="The kind of a pose, and of a detection without a class."/>
  <arg name="robot_radius_m" default="0.3" description="A turn is limited by its speed at this radius."/>
  <arg name="object_radius_m" default="0.3" description="The radius of objects in the point cloud and the markers."/>
  <arg name="acceleration_mps2" default="2.5" description="How fast the limit may rise. It falls at once."/>
  <arg name="command" default="local/speed" description="The topic of the device's command."/>
  <arg name="host" default="127.0.0.1" description="The device's address."/>
  <arg name="port" default="1883" description="The device's MQTT port. For a login, set FLOCKMQ_USER and FLOCKMQ_PASSWORD."/>
  <arg name="use_sim_time" default="false" description="Whether the node follows the clock of a simulation."/>

  <node pkg="flockmq_ros" exec="node" name="flockmq" namespace="$(var namespace)" output="screen">
    <remap from="cmd_vel_in" to="$(var cmd_vel_in)"/>
    <remap from="cmd_vel" to="$(var cmd_vel)"/>
    <remap from="poses" to="$(var poses)"/>
    <remap from="detections" to="$(var detections)"/>
    <remap from="/tf" to="$(var tf)"/>
    <remap from="/tf_static" to="$(var tf)_static"/>
    <remap from="~/shared_tf" to="/tf"/>
    <remap from="~/shared_tf_static" to="/tf_static"/>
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
