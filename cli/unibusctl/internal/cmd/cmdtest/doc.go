// Package cmdtest has the apps, fixtures and golden screens with which the groups of commands are tested.
package cmdtest
