// Package nodes tests how nodes are configured, deployed, checked and restarted, and how they fail, also on one machine.
package nodes
