// Package wording formats counts, lists, sizes, times and user input for messages. It prints nothing.
package wording
