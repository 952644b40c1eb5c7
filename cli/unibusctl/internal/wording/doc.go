// Package wording formats counts, lists, sizes, times and user input for unibusctl's messages. It prints nothing.
//
// Scripts depend on the released wording of piped and JSON output. To reword such a message for people, give both
// versions with [Reworded]. The console then chooses between them when it prints the [Text].
package wording
