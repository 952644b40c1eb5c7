// Package compare checks whether a stream's replicas hold the same data. It is used by "cluster check --deep" and when
// resyncing a node with "cluster refill". A replica that can't be read is reported as unknown, never as matching.
package compare
