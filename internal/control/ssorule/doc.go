// Package ssorule works out which rooms and accounts a user's single sign-on groups give them.
package ssorule
