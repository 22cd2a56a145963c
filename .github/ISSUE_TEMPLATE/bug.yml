name: Bug report
description: flockmq does something wrong. Report a vulnerability privately instead, as SECURITY.md says.
body:
  - type: textarea
    attributes:
      label: What happened, and what did you expect?
      description: Give the steps or a small program that reproduce it, if you can.
    validations:
      required: true
  - type: textarea
    attributes:
      label: Output of `flockmq --version` and `flockmq doctor`
      description: Run both on the affected device, in the folder of its device.toml.
      render: text
    validations:
      required: true
  - type: textarea
    attributes:
      label: Output of `flockmq status`, and the device's log
      render: text
  - type: textarea
    attributes:
      label: device.toml
      description: Remove passwords, keys and enrolment codes first, also from the addresses of cameras.
      render: toml
  - type: input
    attributes:
      label: Boards and network
      placeholder: Five Raspberry Pi 4 on Wi-Fi, one with a USB Coral; installed with deploy/pi/install
