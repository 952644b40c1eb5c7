// Package monitoring tests metrics, alerts, paging and the watching of application accounts.
package monitoring

// dict is a JSON object.
type dict = map[string]any
