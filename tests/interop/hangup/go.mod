module hangup

go 1.27
