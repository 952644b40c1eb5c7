// Package compare compares the replicas of streams, for cluster check --deep and for refills. What it could not read is unknown, and
// never equal.
package compare
