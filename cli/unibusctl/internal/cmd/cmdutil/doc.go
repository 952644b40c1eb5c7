// Package cmdutil has what several groups of commands share: the [App] with its settings, the backends, parsers of arguments,
// and the printing of changes. What only one group needs belongs in that group.
package cmdutil
