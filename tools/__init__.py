"""Development tools, such as those that build the traffic trace and the forecasters. They are not installed."""
