// Package monitoring embeds the alert rules and dashboards, so that unibusctl can write out the ones that match its version.
package monitoring

import "embed"

// Rules are the alerts, for Prometheus and vmalert.
//
//go:embed unibus.rules.yml
var Rules string

// Dashboards has the directory grafana.
//
//go:embed grafana/*.json
var Dashboards embed.FS
