# Installs or upgrades flockmq on one device at a time, and stops at the first failure. docs/features/raspberry-pi.md
# describes the inventory and the variables.
#
#   ansible-playbook -i pis.ini deploy/ansible/install.yml -e flockmq_wheel=dist/FILE.whl [-e flockmq_swarm=FOLDER]

- name: Install flockmq
  hosts: flockmq
  # The play ends when a whole batch has failed. With any_errors_fatal, Ansible 2.14 would pass an unreachable device.
  serial: 1
  gather_facts: false
  become: true
  vars:
    options: "{{ flockmq_install_options | default('') }}"
    extras: "{{ flockmq_extras | default('') }}"
    swarm: "{{ flockmq_swarm | default('') }}"
    # Only an enrolled device can run a swarm.
    has_swarm: "{{ swarm != '' and config.stat.exists }}"
    force: "{{ '--force' if flockmq_force | default(false) | bool else '' }}"
    # A device that already has the wheel keeps its installation, including what --camera has added.
    what_to_install: >-
      {{ options ~ ' ./' ~ (wheel.stat.path | basename ~ extras) | quote if installed is changed
      else options | replace('--camera', '') ~ ' --folder-only' }}
    # The same files give the same archive. Environments and private keys stay on this machine.
    pack_swarm: >-
      tar -C {{ swarm | expanduser | realpath | quote }} -c --dereference --sort=name --mtime=@0 --owner=0 --group=0
      --exclude-vcs --exclude=__pycache__ --exclude-tag-all=pyvenv.cfg --exclude-tag-all=ca.key --exclude-tag-all=own.key .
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
        msg: "flockmq_wheel is '{{ flockmq_wheel | default('') }}', which is not a wheel; add -e flockmq_wheel=dist/FILE.whl"
      when: wheel.stat.checksum is undefined or not wheel.stat.path.endswith('.whl')

    - name: Read the swarm folder
      ansible.builtin.shell:
        cmd: set -o pipefail; {{ pack_swarm }} | sha256sum | cut -c-64
        executable: bash
      delegate_to: localhost
      become: false
      when: swarm != ''
      register: swarm_checksum
      changed_when: false
      check_mode: false

    - name: Look for the device's configuration
      ansible.builtin.stat:
        path: /var/lib/flockmq/device.toml
      register: config

    # A device that already has the wheel is checked too, so that a second run cannot pass the failure of the first.
    # Robots may be stopped or wait for a `go`, as they do after the restart. Any other problem fails the check.
    - name: Check the fleet before the change
      ansible.builtin.shell: &check |
        status() { /opt/flockmq/bin/flockmq status {{ flockmq_status_options | default('') }} "$1"; }
        status --check || { [ $? = 1 ] && status --json | /opt/flockmq/bin/python -c \
          'import json, sys; sys.exit(any(each["kind"] != "stop" for each in json.load(sys.stdin)["problems"]))'; }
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

    # The installer replaces /opt/flockmq-swarm as a whole, so an update by hand removes this mark.
    - name: Compare the swarm folder with the installed one
      ansible.builtin.stat:
        path: /opt/flockmq-swarm/ansible-{{ swarm_checksum.stdout }}
      when: has_swarm | bool
      register: installed_swarm
      changed_when: not installed_swarm.stat.exists

    - name: Install the wheel and the swarm folder
      when: (installed is changed or installed_swarm is changed) and not ansible_check_mode
      block:
        - name: Copy the installer and the wheel
          ansible.builtin.copy:
            src: "{{ item }}"
            dest: "{{ folder }}/"
            mode: "0700"
          loop: "{{ [playbook_dir ~ '/../pi/'] + ([wheel.stat.path] if installed is changed else []) }}"

        - name: Copy the swarm folder
          when: has_swarm | bool
          block:
            - name: Create a temporary file
              ansible.builtin.tempfile: {suffix: .tar}
              delegate_to: localhost
              become: false
              register: archive

            - name: Pack the folder
              ansible.builtin.command: "{{ pack_swarm }} -f {{ archive.path | quote }}"
              delegate_to: localhost
              become: false

            - name: Create an empty folder on the device
              ansible.builtin.file: {path: "{{ folder }}/swarm", state: "{{ item }}", mode: "0700"}
              loop: [absent, directory]

            - name: Unpack the folder
              ansible.builtin.unarchive: {src: "{{ archive.path }}", dest: "{{ folder }}/swarm"}
          always:
            - name: Remove the temporary file
              ansible.builtin.file: {path: "{{ archive.path }}", state: absent}
              delegate_to: localhost
              become: false

        # If a rover no longer works, the installer undoes the update and fails, which ends the play.
        - name: Run the installer
          ansible.builtin.command:
            cmd: ./install {{ force }} {{ '--swarm swarm' if has_swarm | bool else '' }} {{ what_to_install }}
            chdir: "{{ folder }}"
          async: 3600  # The installer goes on if SSH is interrupted. It takes some minutes.
          poll: 15

        - name: Mark the swarm folder as installed
          ansible.builtin.file: {path: "/opt/flockmq-swarm/ansible-{{ swarm_checksum.stdout }}", state: touch, mode: "0644"}
          when: has_swarm | bool

        - name: Remove the copies
          ansible.builtin.file:
            path: /var/cache/flockmq-install
            state: absent

        # A device reports a missing link or pose only after 10 s, so an earlier check would pass.
        - name: Wait for any problems to appear
          ansible.builtin.wait_for:
            timeout: "{{ flockmq_settle_s | default(30) }}"
          when: config.stat.exists
          tags: check

        - name: Check the fleet after the change
          ansible.builtin.shell: *check
          when: config.stat.exists
          changed_when: false
          tags: check

    - name: Report a device that has not joined a fleet yet
      ansible.builtin.debug:
        msg: "{{ inventory_hostname }} has no device.toml. Enrol it and start its service, as docs/features/raspberry-pi.md describes.
          {{ 'Then run this playbook again to install its agent.' if swarm else '' }}"
      when: not config.stat.exists
