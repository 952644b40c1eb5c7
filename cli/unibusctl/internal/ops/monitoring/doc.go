// Package monitoring writes what Prometheus and Grafana need for one cluster, and tries the scrapes. The hashes of its
// secrets reach the nodes through the inventory, so another operator's apply keeps them.
package monitoring
