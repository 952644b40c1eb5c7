// Package wildcard matches and validates the patterns of subjects and topics. A pattern consists of tokens that are separated
// by dots: * matches any one token, and a final > one or more.
//
// The module bus imports no other module of this repository, so it has the same functions in bus/internal/wildcard.
// TestBusAgrees compares the two.
package wildcard
