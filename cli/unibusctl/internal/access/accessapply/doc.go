// Package accessapply implements "unibusctl apply". It reads the state of a cluster, has package accessplan plan the
// steps for an access file, and prints or runs them until the cluster matches the file.
package accessapply
