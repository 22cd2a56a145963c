"""`flockmq status --watch`: a live view of the fleet, as one device sees it.

polling      polls the device once a second
view_model   builds the displayed data from the device's reports
topic_rates  measures the message rate of each topic
tables       the tables: columns, sorting and scrolling
layout       arranges the tables on a terminal of any size
terminal     switches the terminal to full-screen mode, and restores it
live         runs the live view, or prints it once
"""
