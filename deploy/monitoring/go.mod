module unibus.internal/deploy/monitoring

go 1.26.0
