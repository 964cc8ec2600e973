// Package task runs long work so that it outlives the command that asked for it, and the gateway that began it. A task
// is a record in the metadata, and every gateway has a Runner.
//
// A Runner claims a task by compare-and-swap, and renews the record while it works. Another Runner takes the task over
// when the record has not changed for OwnerTimeout. A gateway that restarts takes its own tasks at once. No clocks are
// compared. A Runner polls only while some task is unfinished; otherwise its gateway wakes it when any record has
// changed.
//
// A Kind must follow these rules:
//
//   - Run begins at the last checkpoint. Any step after it may have been done before.
//   - A gateway that was presumed dead may still be in Run. Its Run.Save fails, so save before a step that only the
//     owner may take.
//   - Run returns soon after its context ends.
//   - Undo may be repeated too.
package task
