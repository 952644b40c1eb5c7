// Package term handles unibusctl's command line and terminal. It parses arguments, generates help, shell completions and the
// man page, asks for confirmation, shows progress, and turns errors and check results into output and exit codes.
//
// Commands print through a [Console], which sends data to stdout and messages to stderr. To stop untrusted text from
// controlling the terminal, all output passes through a [Screen], which replaces control characters.
//
// Scripts depend on the tables, columns and identifiers of piped stdout, so those must not change between releases. Print
// a friendlier layout only when [Console.IsPretty] reports that stdout is a terminal. A sentence has one wording everywhere.
//
// Only the commands import this package. The packages below them take the interfaces of package dialog.
//
// Keep cluster logic out of this package: it knows only about unibus's error types. Commands are declared with urfave/cli,
// but are run by [Console.Run].
package term
