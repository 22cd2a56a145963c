#!/bin/bash
# What happens to the rover of test_wifi.py. wlan0 is its radio, and wlan1 the barn's access point.
set -e
PASSWORD=only-for-this-test

# Prints what the radio does, as the kernel sees it, after two periods of the installer's timer.
report() {
  sleep 70
  echo "RESULT $1: $(iw dev wlan0 info | sed -n 's/^\s*ssid //p' | grep . || echo nothing)"
}

has_broken() { journalctl -q -u NetworkManager --since "@$1" | grep -q no-secrets; }

leave_and_return_with_a_broken_handshake() {
  local group=/sys/kernel/debug/ieee80211/phy0/hwsim/group left=$EPOCHSECONDS
  echo 2 >$group
  sleep 40
  tc -n barn qdisc add dev wlan1 ingress
  tc -n barn filter add dev wlan1 ingress protocol all u32 match u32 0 0 action drop
  echo 1 >$group
  for _ in {1..30}; do has_broken "$left" && break; sleep 5; done
  has_broken "$left"
  tc -n barn qdisc del dev wlan1 ingress
}

modprobe -a mac80211_hwsim sch_ingress cls_u32 act_gact
ip netns add barn
iw phy phy1 set netns name barn
printf '%s\n' interface=wlan1 ssid=barn channel=1 hw_mode=g wpa=2 wpa_passphrase=$PASSWORD rsn_pairwise=CCMP \
  driver_params=control_port=0 >/barn.conf
ip netns exec barn hostapd -B /barn.conf
# shellcheck source=/dev/null
(source <(sed '$d' /opt/flockmq/share/flockmq/install); set_up_wifi)
systemctl start NetworkManager
addresses=(ipv4.method manual ipv4.addresses 10.77.0.2/24 ipv6.method disabled)
nmcli connection add type wifi con-name barn ssid barn wifi-sec.key-mgmt wpa-psk wifi-sec.psk $PASSWORD "${addresses[@]}"
nmcli connection add type wifi con-name hotspot ssid hotspot mode ap autoconnect no "${addresses[@]}"
report "start"

leave_and_return_with_a_broken_handshake
report "broken handshake"
systemctl stop flockmq-wifi.timer
leave_and_return_with_a_broken_handshake
report "broken handshake without the timer"
systemctl start flockmq-wifi.timer

nmcli connection up hotspot
report "access point"
nmcli connection up barn
nmcli device disconnect wlan0
report "device disconnected"
nmcli connection up barn
nmcli connection down barn
report "connection down"
nmcli radio wifi off  # last, since it also ends the barn's access point
sleep 40
echo "RESULT radio off: $(nmcli radio wifi)"
