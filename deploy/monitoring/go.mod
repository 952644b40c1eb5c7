module unibus.internal/deploy/monitoring

go 1.27.0
