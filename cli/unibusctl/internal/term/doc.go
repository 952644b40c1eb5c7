// Package term is the user interface of a command line program. It reads argv, prints
// help, completion and the manual, asks for confirmation, shows progress, and turns
// errors and findings into output and exit codes.
//
// A command uses a [Console]. Data goes to stdout, messages for people go to stderr.
// All output goes through a [Screen], which replaces control characters, so that no
// text from outside can control the terminal.
//
// What stdout carries into a pipe is a released interface. A command prints a shorter form
// only where [Console.IsPretty] reports a terminal.
//
// The package knows nothing about unibus except its errors. Besides package main it is
// the only user of urfave/cli.
package term
