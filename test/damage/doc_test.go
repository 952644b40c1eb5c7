// Package damage tests that nodes find and repair damaged or lagging replicas.
package damage
