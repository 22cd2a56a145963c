"""Authentication: the fleet's certificate authority, certificates, enrolment, and a device's password users."""
