// This program checks the key-value histories of tools.chaos with Porcupine, so that the result
// does not depend on our own checker. README.md in this directory says how to build and run it.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// An event is one line of a history. A missing key has the value nil.
type event struct {
	Process  int    `json:"process"`
	Type     string `json:"type"`
	Function string `json:"f"`
	Key      string `json:"key"`
	Value    any    `json:"value"`
}

// register is the model of one key. The input of an operation is the event that invoked it.
var register = porcupine.Model{
	Init: func() any { return nil },
	Step: func(stored, input, result any) (bool, any) {
		if call := input.(event); call.Function == "put" {
			return true, call.Value
		}
		return result == stored, stored
	},
}

// read returns the operations of each key. The position of an event in the file is its time.
func read(file io.Reader) (map[string][]porcupine.Operation, error) {
	keys := map[string][]porcupine.Operation{}
	unanswered := map[int]porcupine.Operation{}
	decoder := json.NewDecoder(file)
	for line := int64(1); ; line++ {
		var next event
		if err := decoder.Decode(&next); err == io.EOF {
			break
		} else if err != nil {
			return nil, fmt.Errorf("line %d: %w", line, err)
		}
		operation, isWaiting := unanswered[next.Process]
		switch {
		case next.Function != "get" && next.Function != "put":
			return nil, fmt.Errorf("line %d: %q is neither get nor put", line, next.Function)
		case next.Type == "invoke" && !isWaiting:
			unanswered[next.Process] = porcupine.Operation{Input: next, Call: line}
		case next.Type == "ok" && isWaiting:
			delete(unanswered, next.Process)
			operation.Output = next.Value
			operation.Return = line
			key := operation.Input.(event).Key
			keys[key] = append(keys[key], operation)
		default:
			return nil, fmt.Errorf("line %d: unexpected %q", line, next.Type)
		}
	}
	// An unanswered put may take effect at any later time. An unanswered get shows nothing.
	for _, operation := range unanswered {
		if call := operation.Input.(event); call.Function == "put" {
			operation.Return = math.MaxInt64
			keys[call.Key] = append(keys[call.Key], operation)
		}
	}
	return keys, nil
}

// withOverwrittenValue returns a copy in which a get finds a value that has been overwritten: a put
// began after the time `written`, and was acknowledged before the get began. It returns nil if there
// is no such get.
func withOverwrittenValue(
	operations []porcupine.Operation, value any, written int64,
) []porcupine.Operation {
	overwritten := int64(math.MaxInt64)
	for index, operation := range operations {
		if operation.Input.(event).Function == "put" {
			if operation.Call > written {
				overwritten = min(overwritten, operation.Return)
			}
		} else if operation.Call > overwritten {
			falsified := slices.Clone(operations)
			falsified[index].Output = value
			return falsified
		}
	}
	return nil
}

// falsify returns up to two copies with one wrong get each. The first get finds nothing, as if a
// write were lost. The second is stale: it finds the value of the first put, which no other put has.
func falsify(operations []porcupine.Operation) [][]porcupine.Operation {
	copies := [][]porcupine.Operation{withOverwrittenValue(operations, nil, 0)}
	for _, operation := range operations {
		if call := operation.Input.(event); call.Function == "put" {
			copies = append(copies, withOverwrittenValue(operations, call.Value, operation.Return))
			break
		}
	}
	return slices.DeleteFunc(copies, func(each []porcupine.Operation) bool { return each == nil })
}

// check prints the result for a linearizable history, and returns an error for any other.
func check(path string, timeout time.Duration) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	keys, err := read(file)
	if err != nil {
		return err
	}
	count := 0
	controls := 0
	for key, operations := range keys {
		switch porcupine.CheckOperationsTimeout(register, operations, timeout) {
		case porcupine.Illegal:
			return fmt.Errorf("key %q is not linearizable", key)
		case porcupine.Unknown:
			return fmt.Errorf("key %q was not decided in time; raise -timeout", key)
		}
		count += len(operations)
		// A mistake in this program could make Porcupine accept every history.
		for _, falsified := range falsify(operations) {
			switch porcupine.CheckOperationsTimeout(register, falsified, timeout) {
			case porcupine.Ok:
				return fmt.Errorf("a falsified read of key %q was not detected", key)
			case porcupine.Unknown:
				return fmt.Errorf("a control for key %q was not decided in time; raise -timeout", key)
			}
			controls++
		}
	}
	if controls == 0 {
		return errors.New("no get follows an acknowledged put, so the history proves nothing")
	}
	fmt.Printf("%s: %d operations are linearizable; %d falsified reads were detected\n",
		path, count, controls)
	return nil
}

func main() {
	timeout := flag.Duration("timeout", 5*time.Minute, "the time limit for one key")
	flag.Parse()
	if flag.NArg() == 0 {
		fmt.Fprintln(os.Stderr, "usage: porcupine [-timeout DURATION] HISTORY...")
		os.Exit(2)
	}
	status := 0
	for _, path := range flag.Args() {
		if err := check(path, *timeout); err != nil {
			fmt.Fprintf(os.Stderr, "%s: %v\n", path, err)
			status = 1
		}
	}
	os.Exit(status)
}
