module unibus.internal/deploy/systemd

go 1.26.0
