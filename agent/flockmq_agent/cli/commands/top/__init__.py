"""`flockmq status --watch`: a live view of the fleet, as one device sees it.

follow       asks the device once a second
picture      what is shown, from the device's reports
topic_rates  how busy each topic is
sheets       the tables: their columns, and how they are sorted and scrolled
layout       arranges them on a terminal of any size
terminal     takes the terminal over, and gives it back as it was
top          shows the view, or prints it once
"""
