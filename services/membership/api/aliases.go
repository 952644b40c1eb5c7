package api

import (
	"log/slog"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus/sys"
	"unibus.internal/services/membership/internal/apicert"
	"unibus.internal/services/membership/internal/health"
)

// These names are part of the released API, and other modules need them to fill in a Config. The membership service
// itself uses the internal packages directly.

// Health periodically checks whether this node is fit to serve clients, and provides the results for /healthz and
// /readyz.
type Health = health.Checker

// HealthConfig configures a Health.
type HealthConfig = health.Config

// Report is the body of /healthz.
type Report = health.Report

// Certificates serves the API's TLS certificate from files, and loads a renewed certificate and key without a restart.
type Certificates = apicert.Certificates

// NewHealth returns a new Health. Its endpoints respond with 503 until Run has completed a health check.
func NewHealth(cfg HealthConfig) *Health { return health.New(cfg) }

// MonitorCollector returns a collector that exports the state of the local nats-server.
func MonitorCollector(m *sys.Monitor, h *Health) prometheus.Collector {
	return health.MonitorCollector(m, h)
}

// ErrorWithHint returns the text of an error followed by its hint, for operators who only see /healthz.
func ErrorWithHint(err error) string { return health.ErrorWithHint(err) }

// LoadCertificates reads the certificate, its key and the CA. It returns an error if they are invalid.
func LoadCertificates(certFile, keyFile, caFile string, log *slog.Logger) (*Certificates, error) {
	return apicert.Load(certFile, keyFile, caFile, log)
}
