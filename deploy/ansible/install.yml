# Installs or upgrades flockmq on one device after the other, and stops at the first failure. docs/features/raspberry-pi.md
# describes the inventory and the variables.
#
#   ansible-playbook -i pis.ini deploy/ansible/install.yml -e flockmq_wheel=dist/FILE.whl

- name: Install flockmq
  hosts: flockmq
  # The play ends when a whole batch has failed. With any_errors_fatal, Ansible 2.14 would pass an unreachable device.
  serial: 1
  gather_facts: false
  become: true
  vars:
    options: "{{ flockmq_install_options | default('') }}"
    extras: "{{ flockmq_extras | default('') }}"
    # pip records the folder from which it has installed, so this name tells whether a device is up to date.
    folder: /var/cache/flockmq-install/{{ (wheel.stat.checksum ~ extras ~ options) | checksum }}

  tasks:
    - name: Read the wheel
      ansible.builtin.stat:
        path: "{{ flockmq_wheel | default('') | expanduser | realpath }}"
      delegate_to: localhost
      become: false
      register: wheel

    - name: Require a wheel
      ansible.builtin.fail:
        msg: "flockmq_wheel is '{{ flockmq_wheel | default('') }}', which is no wheel; add -e flockmq_wheel=dist/FILE.whl"
      when: wheel.stat.checksum is undefined or not wheel.stat.path.endswith('.whl')

    - name: Look for the device's configuration
      ansible.builtin.stat:
        path: /var/lib/flockmq/device.toml
      register: config

    # A device that already has the wheel is checked too, so that a second run cannot pass the failure of the first.
    - name: Check the fleet before the change
      ansible.builtin.command: &check /opt/flockmq/bin/flockmq status --check {{ flockmq_status_options | default('') }}
      when: config.stat.exists
      changed_when: false
      check_mode: false
      tags: check

    - name: Compare the wheel with the installed one
      ansible.builtin.shell: grep -qs {{ folder }} /opt/flockmq/lib/*/site-packages/flockmq-*/direct_url.json
      register: installed
      changed_when: installed.rc != 0
      failed_when: installed.rc is undefined
      check_mode: false

    - name: Install the wheel
      when: installed is changed and not ansible_check_mode
      block:
        - name: Copy the installer and the wheel
          ansible.builtin.copy:
            src: "{{ item }}"
            dest: "{{ folder }}/"
            mode: "0700"
          loop: ["{{ playbook_dir }}/../pi/install", "{{ wheel.stat.path }}"]

        - name: Run the installer
          ansible.builtin.command:
            cmd: ./install {{ options }} ./{{ (wheel.stat.path | basename ~ extras) | quote }}
            chdir: "{{ folder }}"
          async: 3600  # The installer goes on if SSH is interrupted. It takes some minutes.
          poll: 15

        - name: Remove the copies
          ansible.builtin.file:
            path: /var/cache/flockmq-install
            state: absent

        # A device reports a missing link or pose only after 10 s, so an earlier check would pass.
        - name: Let problems appear
          ansible.builtin.wait_for:
            timeout: "{{ flockmq_settle_s | default(30) }}"
          when: config.stat.exists
          tags: check

        - name: Check the fleet after the change
          ansible.builtin.command: *check
          when: config.stat.exists
          changed_when: false
          tags: check

    - name: Name a device that is in no fleet yet
      ansible.builtin.debug:
        msg: "{{ inventory_hostname }} has no device.toml. Enrol it and start its service, as docs/features/raspberry-pi.md describes."
      when: not config.stat.exists
