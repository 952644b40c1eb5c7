// Package setting knows the UNIBUS_ variables of all programs, finds mistakes in their names, and keeps secrets in their
// values out of logs.
//
// This package is server code, and no part of the SDK: programs use [unibus.internal/bus/client].
//
// A program is "unibusctl", "unibus-authcallout" or "unibus-membership". A mistake in a name is worth a warning and never an
// error, because an installation that works may contain such a mistake.
package setting
