#!/usr/bin/env bash
# Boots this Debian release's kernel, systemd and NetworkManager under qemu, runs a script there, and prints its output. The
# machine has two simulated radios and no other network, and skips idle time. The installer's files are in /opt/flockmq.
#
#   boot_radios.sh CARD SCRIPT     the folder CARD keeps the unpacked packages for the next run
#
# Needs root, x86_64, and `apt install cpio kmod qemu-system-x86`.
set -euo pipefail

PACKAGES=(base-files bash coreutils dash dbus grep hostapd iproute2 iw kmod network-manager sed systemd udev util-linux wpasupplicant)
MODULES=('*/'{act_gact,cfg80211,cls_u32,mac80211,mac80211_hwsim,rfkill,sch_ingress,virtio,virtio_ring}'.ko*' '*/kernel/*crypto/*')
KERNEL_OPTIONS='console=ttyS0 quiet panic=-1 mitigations=off cryptomgr.notests net.ifnames=0 rdinit=/lib/systemd/systemd'

archive() { (cd "$1" && find . | cpio --create --format newc --quiet); }

make_card() {
  local name
  mkdir -p archives/partial kernel root/usr/{bin,sbin,lib,lib64}
  for name in bin sbin lib lib64; do ln -sfn "usr/$name" "root/$name"; done
  apt-get -qq -o Dir::State::status=/dev/null -o Dir::Cache="$PWD" -o Debug::NoLocking=1 \
    install --download-only --no-install-recommends "${PACKAGES[@]}"
  for name in archives/*.deb; do
    dpkg-deb --fsys-tarfile "$name" | tar -x -C root --keep-directory-symlink --exclude=./usr/share/{doc,locale,man}
  done
  apt-get -qq download "$(apt-cache depends linux-image-amd64 | sed -n 's/.*Depends: \(linux-image.*\)/\1/p')"
  dpkg-deb --fsys-tarfile linux-image*.deb | tar -x -C kernel --wildcards '*/vmlinuz*' '*/modules.*' "${MODULES[@]}"
  cp -a "$(find kernel -type d -name modules)" root/usr/lib/
  depmod --basedir root "$(ls root/lib/modules)"
  rm -rf root/var/run && ln -s ../run root/var/run
  chroot root systemd-sysusers
  echo netdev:x:900: >>root/etc/group
  tr -d - </proc/sys/kernel/random/uuid >root/etc/machine-id
  archive root >card.next && mv card.next card
}

add_own_files() {  # DEPLOY SCRIPT
  rm -rf own
  mkdir -p own/opt/flockmq/share/flockmq own/etc/systemd/system
  cp -r "$1"/{pi,systemd}/* own/opt/flockmq/share/flockmq
  cp "$2" own/script
  printf '%s\n' '[Unit]' 'Wants=dbus.service wpa_supplicant.service' '[Service]' 'ExecStart=/bin/bash /script' \
    'ExecStopPost=/bin/systemctl poweroff -ff' StandardOutput=tty TTYPath=/dev/ttyS0 'Environment=TERM=dumb PAGER=cat' \
    >own/etc/systemd/system/script.service
  { cat card; archive own; } >initrd
}

deploy=$(realpath "$(dirname "$0")/../deploy")
script=$(realpath "${2:?give a folder for the card, and a script}")
mkdir -p "$1" && cd "$1"
[ -e card ] || make_card
add_own_files "$deploy" "$script"
exec qemu-system-x86_64 -accel tcg -icount shift=1,sleep=off -m 1024 -nic none -nodefaults -display none -serial stdio -no-reboot \
  -kernel kernel/boot/vmlinuz* -initrd initrd -append "$KERNEL_OPTIONS systemd.condition-needs-update=0 systemd.unit=script.service"
