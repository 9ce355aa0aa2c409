"""The clients of the recipes. Import them from `liferaft.recipes`.

`session`, `store`, `jobs`, `cron`, `rate_limit` and `counters` each have an async helper with all
the logic, and its blocking form. `base` connects and repeats calls, `grant` renews leases,
`lock` has the lock objects, and `blocking` makes the blocking forms. `worker` runs the handlers of
jobs and schedules, `outcome` tells their failures from interruptions, and `values` encodes jobs.
Nodes execute none of this code.

The path of a lock:

1. `session.AsyncSession` opens a session of `Coordination`, and claims the name with a number that
   the client chooses. If the claim must wait, a waiting query returns when it is granted.
2. The user's code gets a `Grant` with a fencing token. Tokens start from `liferaft.generation()`,
   so they also rise after a restore.
3. `grant.Renewal` keeps the session alive, and reports its loss before the cluster ends it.

The path of a job:

1. `work` starts a `worker.Pool`, whose tasks each take a job from `JobQueue` and renew it like a
   lock. `Cron.run` uses the same pool.
2. The pool calls the handler within its time limit. `blocking` passes a blocking handler to a
   thread, and `liferaft.cli.guarded_command` runs a command.
3. `outcome` decides whether an exception is a failure or an interruption, and `jobs` reports that.
   The command that completes a job also takes the task's next one.
4. SIGTERM reaches all pools of a process through `liferaft.client.termination`, and
   `candidacy` then ends the process's calls of `lead`.
"""
