// Package cli tests the commands of unibusctl, through the API and with --direct.
package cli

// dict is a JSON object.
type dict = map[string]any
