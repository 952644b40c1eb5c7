package clierr

import "unibus.internal/bus"

// IsUnknownRoute reports whether a request failed because the node runs a release without its route.
func IsUnknownRoute(err error) bool {
	reason, _ := bus.ReasonOf(err)
	return reason == bus.ReasonNoRoute
}
