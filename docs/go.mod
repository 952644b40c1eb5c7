module unibus.internal/docs

go 1.27.0
