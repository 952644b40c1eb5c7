// Package monitoring generates the Prometheus and Grafana files for a cluster, and tests that its metrics can be
// scraped.
//
// Prometheus needs a secret to scrape a node. Only the hash of that secret is stored, in the cluster's inventory file
// (nodes.env), from which the nodes are configured. The secret therefore keeps working when another operator runs
// "cluster apply".
package monitoring
