// Package task runs long work so that it outlives the command that asked for it, and the gateway that
// began it. A task is a record in the metadata, and every gateway has a Runner.
//
// A Runner claims a task by compare-and-swap, and renews the record while it works. Another one takes
// the task over when the record has not changed for OwnerTimeout. A gateway that restarts takes its
// own tasks at once. No clocks are compared.
//
// The duties of a Kind:
//
//  1. Run begins at the last checkpoint. Everything after it may have been done before.
//  2. A gateway that was taken for dead may still be in Run. Its Run.Save fails, so save before a step
//     that only the owner may take.
//  3. Run returns soon after its context ends.
//  4. Undo may be repeated too.
package task
