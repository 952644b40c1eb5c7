// Package impact works out what a change does to a user, by comparing their access before and after it.
package impact
