// Package procgroup shields child processes from the signals of the terminal.
package procgroup
