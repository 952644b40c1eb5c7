// Package wildcard validates and matches NATS-style subject and topic patterns. A pattern is a list of dot-separated
// tokens, in which * matches any single token and a final > matches one or more.
//
// The unibus binaries use a second implementation, unibus.internal/internal/wildcard, which this module must not
// import. A test in that package checks that the two agree.
package wildcard
