// Package ui tests the web UI in real browsers.
package ui

// dict is a JSON object.
type dict = map[string]any
