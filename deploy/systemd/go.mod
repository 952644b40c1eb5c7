module unibus.internal/deploy/systemd

go 1.27.0
