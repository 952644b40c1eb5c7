// Package shareset checks the shares of a cluster against each other, for conflicts, cycles and indirect access.
package shareset
