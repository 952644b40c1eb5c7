// Package setting lists the UNIBUS_ environment variables, detects misspelled variable names, and keeps secret values
// out of logs.
//
// This package is for server code only. Applications should use [unibus.internal/bus/client].
//
// Where a function takes a program name, pass "unibusctl", "unibus-authcallout" or "unibus-membership". Report a
// misspelled name as a warning, never an error, so that an installation that works despite the typo keeps working.
package setting
