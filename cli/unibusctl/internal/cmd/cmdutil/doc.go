// Package cmdutil contains the code shared by unibusctl's command packages. Every command receives an [App], which holds the
// global settings and the console. The package also connects to the cluster (through the API or with --direct), parses common
// arguments, and prints the results of changes.
//
// If only one command package needs a helper, put it in that package instead.
package cmdutil
