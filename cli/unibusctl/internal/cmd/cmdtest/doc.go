// Package cmdtest provides helpers and sample data for testing unibusctl commands. Use [NewApp] to capture what a command
// prints, and [CheckScreens] to compare its terminal output with golden files.
package cmdtest
