// Package safefile writes the small files that several applications of one user share, such as a profile or a trust
// store. A reader never sees a half-written file.
package safefile
