// Command curve-nbd is the whole system in one binary: the three servers, and the commands that talk to them.
//
// This package declares flags, reads arguments and prints. Package daemon runs the servers, and package admin the
// operations that take several calls. Its own contract is what scripts rely on:
//
//   - Results alone go to stdout, everything else to stderr.
//   - Exit codes are listed in exit.go.
//   - Flags may stand before or after arguments, and before or after the command (package cmdline).
//   - Flags beat CURVE_* variables beat the configuration file (package cmdline).
//   - Commands find the gateway of their user (package endpoint).
//   - JSON and YAML have snake_case keys and bytes as integers (package render).
package main
