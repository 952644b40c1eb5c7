// Package wording formats counts, lists, sizes, times and user input for unibusctl's messages. It prints nothing.
package wording
