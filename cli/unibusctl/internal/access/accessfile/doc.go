// Package accessfile parses, merges and writes access files: YAML documents that declare users, rooms and permissions.
// It checks what can be told from a file alone, and says on which line a mistake is. Package accessplan compares a file
// with a cluster.
package accessfile
