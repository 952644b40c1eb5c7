// Package grants tests how access is given and kept: grants, reusable invites, delegation, and access files with their plans.
package grants

// dict is a JSON object.
type dict = map[string]any
