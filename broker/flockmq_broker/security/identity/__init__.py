"""Who may connect to a device: the fleet's authority, certificates, enrolment, and the device's users."""
