// Package userfile reads the files that users name, such as keys, secrets and CA certificates. It limits their size, and
// accepts text as editors really save it. Applications don't need this package, and its names may change.
package userfile
