// Package sso tests single sign-on with real providers, and the profiles and contexts with which newcomers connect.
package sso

// dict is a JSON object.
type dict = map[string]any
