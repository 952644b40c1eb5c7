// Package monitoring generates the Prometheus and Grafana files for a cluster, and tests that its metrics can be
// scraped. The nodes get the hashes of the scrape secrets from the inventory (nodes.env), so the secrets keep working
// when another operator runs "cluster apply".
package monitoring
