"""The scenarios of limits.py, and the known differences between Slurm's limits and Rowen's.

A scenario starts with `== NAME`. In its lines, `@` is its account and its QOS, `@_x` and `@_x_y` are nested subaccounts,
and `p-@` and `q-@` are its partitions. A user belongs to each account that a line names for that user, unless it is written as
`!ACCOUNT`. The account `-` omits the option. Only ann is in the group cameras.

    set account|qos|partition NAME LIMIT...    Sets limits in Slurm. After the first job, it also repeats the import.
    set user USER ACCOUNT [LIMIT...|default]
    USER[:ACCOUNT] COMMAND JOB OPTION... -> OUTCOME    Runs sbatch, scancel, or a subcommand of scontrol.
    job JOB -> OUTCOME                                 States the effect of the previous line on another job.

An outcome is `rejected`, `gone`, or a list of states with their numbers of array tasks. A state is `running` or the
reason for waiting. In REASON/FLAG, Slurm shows REASON, and Rowen shows the reason that its reference lists for --FLAG.
A job must keep its state until another line changes it. A known difference is written as `SLURM | ROWEN | DIFFERENCE`.
"""

DIFFERENCES = {
    "deny-on-limit": "Rowen always rejects a job over a size limit, as with the QOS flag DenyOnLimit.",
    "no-time-limit": "Rowen rejects a job with GPUs and without a time limit under a budget.",
    "both-apply": "The limits of a team and a queue both apply. In Slurm, a partition's QOS replaces an account's limit.",
    "teams-below": "A user's limits in a team also count that user's jobs in the teams below it.",
    "qos-reason": "A default QOS's limit on GPUs becomes the team's, so the job waits with an account's reason.",
    "label": "Rowen accepts an account that does not exist as a label, and charges the user's default team.",
    "largest-size": "Rowen rejects a range of nodes whose maximum is over the limit. Slurm starts the job on fewer.",
    "extension": "Rowen rejects an extension that exceeds the budget. Slurm does not check an operator's extension.",
    "heterogeneous": "A heterogeneous job counts as one job in Rowen, and as one for each component in Slurm.",
    "requeue-delay": "Slurm delays a requeued job, so a waiting job takes its place. Rowen restarts it first.",
    "requeue-reason": "After `scontrol requeuehold`, Rowen shows the same reason as for any other held job.",
    "import-removes-nothing": "A repeated import keeps a limit that was removed in Slurm.",
}

SCENARIOS = """
== requeue-max-jobs
set account @ MaxJobs=1
ann sbatch a -G1 -> running
ann sbatch b -G1 -> AssocMaxJobsLimit/user-max-running
ann requeue a -> AssocMaxJobsLimit | running | requeue-delay
job b -> running | AssocMaxJobsLimit/user-max-running | requeue-delay

== requeue-max-submit
set account @ MaxSubmitJobs=1
ann sbatch a -G1 -> running
ann requeue a -> running
ann sbatch b -G1 -> rejected

== requeue-hold
set account @ MaxJobs=1 MaxSubmitJobs=2
ann sbatch a -G1 -> running
ann sbatch b -G1 -> AssocMaxJobsLimit/user-max-running
ann requeuehold a -> job requeued in held state | JobHeldUser | requeue-reason
job b -> running
ann sbatch c -G1 -> rejected
ann release a -> AssocMaxJobsLimit/user-max-running

== requeue-budget
set account @ GrpTRESMins=gres/gpu=60
ann sbatch a -G1 -t40 -> running
ann requeue a -> running
ann sbatch b -G1 -t40 -> AssocGrpGRESMinutes/budget

== budget-used-up
set account @ GrpTRESMins=gres/gpu=4
ann sbatch a -G4 -t1 --wrap='sleep 20' -> running
ann sbatch b -G4 -t1 -> AssocGrpGRESMinutes/budget
ann sbatch c -G1 -t1 -> AssocGrpGRESMinutes/budget
job a -> gone
job c -> running

== max-jobs
set account @ MaxJobs=2
ann sbatch a -G1 -> running
ann sbatch b -G1 -> running
ann sbatch c -G1 -> AssocMaxJobsLimit/user-max-running
ann scancel a -> gone
job c -> running

== max-jobs-two-users
set account @ MaxJobs=1
ann sbatch a -G1 -> running
ann sbatch b -G1 -> AssocMaxJobsLimit/user-max-running
bob sbatch c -G1 -> running
bob sbatch d -G1 -> AssocMaxJobsLimit/user-max-running

== max-jobs-no-gpus
set account @ MaxJobs=1
ann sbatch a -> running
ann sbatch b -> AssocMaxJobsLimit/user-max-running
ann sbatch c -G1 -> AssocMaxJobsLimit/user-max-running
ann scancel b -> gone
ann scancel a -> gone
job c -> running

== max-jobs-two-nodes
set account @ MaxJobs=2
ann sbatch a -N2 -> running
ann sbatch b -N2 --gpus-per-node=1 -> running
ann sbatch c -N2 -> AssocMaxJobsLimit/user-max-running

== max-jobs-array-no-gpus
set account @ MaxJobs=2
ann sbatch a --array=1-4%3 -> 2 running, 2 AssocMaxJobsLimit/user-max-running
bob sbatch b --array=1-2 -> 2 running

== max-jobs-array
set account @ MaxJobs=2
ann sbatch a -G1 --array=1-5 -> 2 running, 3 AssocMaxJobsLimit/user-max-running
ann scancel a_1 -> 2 running, 2 AssocMaxJobsLimit/user-max-running

== max-jobs-array-low-throttle
set account @ MaxJobs=3
ann sbatch a -G1 --array=1-5%2 -> 2 running, 3 JobArrayTaskLimit
ann sbatch b -G1 -> running
ann sbatch c -G1 -> AssocMaxJobsLimit/user-max-running

== max-jobs-array-high-throttle
set account @ MaxJobs=2
ann sbatch a -G1 --array=1-5%3 -> 2 running, 3 AssocMaxJobsLimit/user-max-running

== max-jobs-held
set account @ MaxJobs=1
ann sbatch a -G1 --hold -> JobHeldUser
ann sbatch b -G1 -> running
ann release a -> AssocMaxJobsLimit/user-max-running

== max-jobs-zero
set account @ MaxJobs=0
ann sbatch a -G1 -> AssocMaxJobsLimit/user-max-running
set account @ MaxJobs=1
job a -> running

== max-jobs-lowered
set account @ MaxJobs=2
ann sbatch a -G1 -> running
ann sbatch b -G1 -> running
set account @ MaxJobs=1
ann sbatch c -G1 -> AssocMaxJobsLimit/user-max-running
ann scancel a -> gone

== max-jobs-removed
set account @ MaxJobs=1
ann sbatch a -G1 -> running
ann sbatch b -G1 -> AssocMaxJobsLimit/user-max-running
set account @ MaxJobs=-1
job b -> running | AssocMaxJobsLimit/user-max-running | import-removes-nothing

== max-jobs-inherited
set account @ MaxJobs=1
ann:@_x sbatch a -G1 -> running
ann:@_x sbatch b -G1 -> AssocMaxJobsLimit/user-max-running
ann:@_y sbatch c -G1 -> running
bob sbatch d -G1 -> running
bob sbatch e -G1 -> AssocMaxJobsLimit/user-max-running

== max-jobs-looser-child
set account @ MaxJobs=1
set account @_x MaxJobs=2
ann:@_x sbatch a -G1 --array=1-3 -> 2 running, 1 AssocMaxJobsLimit/user-max-running

== max-jobs-looser-user
set account @ MaxJobs=1
set user ann @ MaxJobs=2
ann sbatch a -G1 --array=1-3 -> 2 running, 1 AssocMaxJobsLimit/user-max-running
bob sbatch b -G1 --array=1-3 -> 1 running, 2 AssocMaxJobsLimit/user-max-running

== max-jobs-user-raised
set account @ MaxJobs=2
set user ann @ MaxJobs=1
ann sbatch a -G1 --array=1-3 -> 1 running, 2 AssocMaxJobsLimit/user-max-running
set user ann @ MaxJobs=2
job a -> 2 running, 1 AssocMaxJobsLimit/user-max-running

== max-jobs-in-partition
set account @ MaxJobs=1
ann sbatch a -G1 -p gpu -> running
ann sbatch b -G1 -p gpu -> AssocMaxJobsLimit/user-max-running
ann sbatch c -G1 -p other -> AssocMaxJobsLimit/user-max-running

== max-submit
set account @ MaxSubmitJobs=2
ann sbatch a -G1 -> running
ann sbatch b -> running
ann sbatch c -G1 -> rejected
bob sbatch d -G1 -> running
ann scancel a -> gone
ann sbatch e -G1 -> running

== max-submit-held
set account @ MaxSubmitJobs=1
ann sbatch a -G1 --hold -> JobHeldUser
ann sbatch b -G1 -> rejected
ann sbatch c --hold -> rejected

== max-submit-array
set account @ MaxSubmitJobs=3
ann sbatch a -G1 --array=1-4 -> rejected
ann sbatch b -G1 --array=1-4%1 -> rejected
ann sbatch c -G1 --array=1-3%1 -> 1 running, 2 JobArrayTaskLimit
ann sbatch d -G1 -> rejected
ann scancel c_3 -> 1 running, 1 JobArrayTaskLimit
ann sbatch e -G1 -> running

== max-submit-zero
set user ann @ MaxSubmitJobs=0
ann sbatch a -G1 -> rejected
bob sbatch b -G1 -> running

== max-submit-lowered
set account @ MaxSubmitJobs=3
ann sbatch a -G1 --array=1-2 --hold -> 2 JobHeldUser
set account @ MaxSubmitJobs=1
ann sbatch b -G1 -> rejected
ann release a -> 2 running

== max-submit-heterogeneous
set account @ MaxSubmitJobs=1
ann sbatch a -G1 : -G1 -> rejected | 2 running | heterogeneous

== grp-jobs
set account @ GrpJobs=2
ann sbatch a -G1 -> running
bob sbatch b -> running
bob sbatch c -G1 -> AssocGrpJobsLimit/max-running
ann scancel a -> gone
job c -> running

== grp-jobs-children
set account @ GrpJobs=2
set account @_x GrpJobs=5
ann:@_y sbatch a -G1 -> running
bob:@_x sbatch b -G1 --array=1-3 -> 1 running, 2 AssocGrpJobsLimit/max-running

== grp-jobs-user
set user ann @ GrpJobs=1
ann sbatch a -G1 -> running
ann sbatch b -G1 -> AssocGrpJobsLimit/user-max-running
bob sbatch c -G1 --array=1-2 -> 2 running

== grp-jobs-in-partition
set account @ GrpJobs=1
ann sbatch a -G1 -p gpu -> running
bob sbatch b -G1 -p gpu -> AssocGrpJobsLimit/max-running

== grp-submit
set account @ GrpSubmitJobs=3
ann sbatch a -G1 --array=1-2 --hold -> 2 JobHeldUser
bob sbatch b -G1 --array=1-2 -> rejected
bob sbatch c -> running
bob sbatch d -G1 -> rejected
ann scancel a -> gone
bob sbatch e -G1 -> running

== grp-submit-children
set account @ GrpSubmitJobs=1
ann:@_x sbatch a -G1 -> running
bob:@_y sbatch b -G1 -> rejected

== job-gpus
set account @ MaxTRESPerJob=gres/gpu=2
ann sbatch a -G2 -> running
ann sbatch b -G3 -> AssocMaxGRESPerJob | rejected | deny-on-limit
ann sbatch c -N2 --gpus-per-node=2 -> AssocMaxGRESPerJob | rejected | deny-on-limit
ann sbatch d -G1 --array=1-2 -> 2 running

== job-gpus-zero
set account @ MaxTRESPerJob=gres/gpu=0
ann sbatch a -> running
ann sbatch b -G1 -> AssocMaxGRESPerJob | rejected | deny-on-limit

== job-gpus-lowered
set account @ MaxTRESPerJob=gres/gpu=2
ann sbatch a -G2 -> running
ann sbatch b -G2 --hold -> JobHeldUser
set account @ MaxTRESPerJob=gres/gpu=1
ann release b -> AssocMaxGRESPerJob/max-job-gpus
set account @ MaxTRESPerJob=gres/gpu=2
job b -> running

== job-gpus-looser-child
set account @ MaxTRESPerJob=gres/gpu=1,node=1
set account @_x MaxTRESPerJob=gres/gpu=2
ann:@_x sbatch a -G2 -> running
ann:@_x sbatch b -N2 --gpus-per-node=1 -> AssocMaxNodePerJobLimit | rejected | deny-on-limit

== job-nodes
set account @ MaxTRESPerJob=node=1
ann sbatch a -N1 -n2 --gpus-per-task=1 -> running
ann sbatch b -N2 --gpus-per-node=1 -> AssocMaxNodePerJobLimit | rejected | deny-on-limit
ann sbatch c -N2 -> AssocMaxNodePerJobLimit | rejected | deny-on-limit

== job-nodes-tasks
set account @ MaxTRESPerJob=node=1
ann sbatch a -n4 -> running
ann sbatch b -n2 --gpus-per-task=1 -> running

== job-nodes-range
set account @ MaxTRESPerJob=node=1
ann sbatch a -N1-2 --gpus-per-node=1 -> running | rejected | largest-size

== job-nodes-lowered
set account @ MaxTRESPerJob=node=2
ann sbatch a -N2 --gpus-per-node=1 --hold -> JobHeldUser
set account @ MaxTRESPerJob=node=1
ann release a -> AssocMaxNodePerJobLimit/max-job-nodes

== grp-gpus
set account @ GrpTRES=gres/gpu=3
ann sbatch a -G2 -> running
bob sbatch b -G2 -> AssocGrpGRES
bob sbatch c -> running
ann scancel a -> gone
job b -> running

== grp-gpus-smaller-job
set account @ GrpTRES=gres/gpu=3
ann sbatch a -G2 -> running
ann sbatch b -G2 -> AssocGrpGRES
bob sbatch c -G1 -> running

== grp-gpus-children
set account @ GrpTRES=gres/gpu=3
set account @_x GrpTRES=gres/gpu=8
ann:@_y sbatch a -G1 -> running
bob:@_x sbatch b -G1 --array=1-4 -> 2 running, 2 AssocGrpGRES

== grp-gpus-user
set user ann @ GrpTRES=gres/gpu=2
ann sbatch a -G2 -> running
ann sbatch b -G1 -> AssocGrpGRES
bob sbatch c -G2 -> running

== grp-gpus-zero
set account @ GrpTRES=gres/gpu=0
ann sbatch a -> running
ann sbatch b -G1 -> AssocGrpGRES

== grp-gpus-user-too-large
set user ann @ GrpTRES=gres/gpu=1
ann sbatch a -G2 -> AssocGrpGRES

== grp-gpus-lowered
set account @ GrpTRES=gres/gpu=4
ann sbatch a -G2 -> running
set account @ GrpTRES=gres/gpu=1
bob sbatch b -G1 -> AssocGrpGRES

== budget
set account @ GrpTRESMins=gres/gpu=100
ann sbatch a -G2 -t30 -> running
bob sbatch b -G2 -t30 -> AssocGrpGRESMinutes/budget
ann scancel a -> gone
job b -> running

== budget-exact
set account @ GrpTRESMins=gres/gpu=60
ann sbatch a -G1 -t61 -> AssocGrpGRESMinutes/budget
ann sbatch b -G2 -t30 -> running

== budget-exact-minutes
# 50 minutes are not a round number of hours.
set account @ GrpTRESMins=gres/gpu=50
ann sbatch a -G1 -t50 -> running

== budget-smaller-job
set account @ GrpTRESMins=gres/gpu=100
ann sbatch a -G1 -t60 -> running
ann sbatch b -G1 -t60 -> AssocGrpGRESMinutes/budget
bob sbatch c -G1 -t10 -> running

== budget-array
set account @ GrpTRESMins=gres/gpu=100
ann sbatch a -G1 -t40 --array=1-4 -> 2 running, 2 AssocGrpGRESMinutes/budget

== budget-user
set user ann @ GrpTRESMins=gres/gpu=60
ann sbatch a -G1 -t40 -> running
ann sbatch b -G1 -t40 -> AssocGrpGRESMinutes/user-budget
bob sbatch c -G1 -t400 -> running
bob sbatch d -G1 -> running

== budget-children
set account @ GrpTRESMins=gres/gpu=60
set account @_x GrpTRESMins=gres/gpu=600
ann:@_y sbatch a -G1 -t40 -> running
bob:@_x sbatch b -G1 -t40 -> AssocGrpGRESMinutes/budget

== budget-zero
set account @ GrpTRESMins=gres/gpu=0
ann sbatch a -G1 -t10 -> AssocGrpGRESMinutes/budget
ann sbatch b -t10 -> running

== budget-no-time-limit
set account @ GrpTRESMins=gres/gpu=60
ann sbatch a -G1 -> AssocGrpGRESMinutes | rejected | no-time-limit
ann sbatch b -> running

== budget-held
set account @ GrpTRESMins=gres/gpu=60
ann sbatch a -G1 -t40 --hold -> JobHeldUser
bob sbatch b -G1 -t40 -> running
ann release a -> AssocGrpGRESMinutes/budget

== budget-shortened-running
set account @ GrpTRESMins=gres/gpu=60
ann sbatch a -G1 -t50 -> running
bob sbatch b -G1 -t30 -> AssocGrpGRESMinutes/budget
ann update a TimeLimit=20 -> running
job b -> running

== budget-shortened
set account @ GrpTRESMins=gres/gpu=60
ann sbatch a -G1 -t90 -> AssocGrpGRESMinutes/budget
ann update a TimeLimit=50 -> running

== budget-extended
set account @ GrpTRESMins=gres/gpu=60
ann sbatch a -G1 -t10 -> running
root update a TimeLimit=50 -> running
ann sbatch b -G1 -t20 -> AssocGrpGRESMinutes/budget

== budget-extended-too-far
set account @ GrpTRESMins=gres/gpu=60
ann sbatch a -G1 -t10 -> running
root update a TimeLimit=90 -> running | rejected | extension

== budget-changed
set account @ GrpTRESMins=gres/gpu=100
ann sbatch a -G1 -t60 -> running
set account @ GrpTRESMins=gres/gpu=70
ann sbatch b -G1 -t30 -> AssocGrpGRESMinutes/budget
set account @ GrpTRESMins=gres/gpu=100
job b -> running

== qos-max-jobs
set partition p-@ QOS=@
set qos @ MaxJobsPerUser=2
set account @ MaxJobs=1
ann sbatch a -G1 -p p-@ --array=1-2 -> 2 running | 1 running, 1 AssocMaxJobsLimit | both-apply
bob sbatch b -G1 -p p-@ -> running

== qos-two-accounts
set partition p-@ QOS=@
set qos @ MaxJobsPerUser=1
ann:@_x sbatch a -G1 -p p-@ -> running
ann:@_y sbatch b -G1 -p p-@ -> QOSMaxJobsPerUserLimit/user-max-running

== qos-grp-jobs
set partition p-@ QOS=@
set qos @ GrpJobs=1 GrpSubmitJobs=2
ann:@_x sbatch a -G1 -p p-@ -> running
bob:@_y sbatch b -G1 -p p-@ -> QOSGrpJobsLimit/max-running
bob:@_y sbatch c -G1 -p p-@ -> rejected

== qos-gpus
set partition p-@ QOS=@
set qos @ GrpTRES=gres/gpu=3 MaxTRESPerUser=gres/gpu=2
ann sbatch a -G2 -p p-@ -> running
ann sbatch b -G1 -p p-@ -> QOSMaxGRESPerUser/user-limit
ann scancel b -> gone
bob sbatch c -G1 -p p-@ --array=1-2 -> 1 running, 1 QOSGrpGRES/limit

== qos-deny-on-limit
set partition p-@ QOS=@
set qos @ MaxTRESPerJob=gres/gpu=2,node=1 MaxSubmitJobsPerUser=1 Flags=DenyOnLimit
ann sbatch a -G3 -p p-@ -> rejected
ann sbatch b -N2 -p p-@ -> rejected
ann sbatch c -G2 -p p-@ -> running
ann sbatch d -G1 -p p-@ -> rejected

== qos-deny-node-range
set partition p-@ QOS=@
set qos @ MaxTRESPerJob=node=1 Flags=DenyOnLimit
ann sbatch a -N1-2 --gpus-per-node=1 -p p-@ -> running | rejected | largest-size

== qos-budget
set partition p-@ QOS=@ DefaultTime=40
set qos @ GrpTRESMins=gres/gpu=60
ann sbatch a -G1 -p p-@ -> running
bob sbatch b -G1 -p p-@ -> QOSGrpGRESMinutes/budget

== qos-default
set qos @ MaxJobsPerUser=2
set account @ MaxJobs=1 QOS=@ DefaultQOS=@
ann sbatch a -G1 --array=1-3 -> 2 running, 1 QOSMaxJobsPerUserLimit/user-max-running

== partition-max-nodes
set partition p-@ MaxNodes=1
ann sbatch a -N2 -p p-@ -> rejected
ann sbatch b -N1 -p p-@ -> running
ann sbatch c -N1-2 --gpus-per-node=1 -p p-@ -> rejected

== two-grp-jobs
set account @ GrpJobs=2
ann sbatch a -G1 -p p-@ -> running
bob sbatch b -G1 -p q-@ -> running
ann sbatch c -G1 -p q-@ -> AssocGrpJobsLimit/max-running
ann scancel a -> gone
job c -> running

== two-grp-gpus
set account @ GrpTRES=gres/gpu=3
ann sbatch a -G2 -p p-@ -> running
bob sbatch b -G2 -p q-@ -> AssocGrpGRES
ann scancel a -> gone
job b -> running

== two-grp-submit
set account @ GrpSubmitJobs=2
ann sbatch a -G1 -p p-@ --hold -> JobHeldUser
bob sbatch b -G1 -p q-@ -> running
bob sbatch c -G1 -p p-@ -> rejected
bob sbatch d -G1 -> rejected

== two-budget
set account @ GrpTRESMins=gres/gpu=60
ann sbatch a -G1 -t40 -p p-@ -> running
bob sbatch b -G1 -t40 -p q-@ -> AssocGrpGRESMinutes/budget
bob sbatch c -G1 -t10 -p q-@ -> running

== two-max-submit
set account @ MaxSubmitJobs=1
ann sbatch a -G1 -p p-@ -> running
ann sbatch b -G1 -p q-@ -> rejected
bob sbatch c -G1 -p q-@ -> running

== two-locked
set account @_x GrpSubmitJobs=0
ann:@_x_z sbatch a -G1 -p p-@ -> rejected
ann:@_x_z sbatch b -G1 -p q-@ -> rejected
ann:@_y sbatch c -G1 -p q-@ -> running

== two-qos-jobs-and-gpus
set partition p-@ QOS=@
set qos @ GrpJobs=1
set account @ GrpTRES=gres/gpu=3
ann sbatch a -G1 -p p-@ -> running
bob sbatch b -G1 -p p-@ -> QOSGrpJobsLimit/max-running
bob sbatch c -G2 -p q-@ -> running
ann sbatch d -G1 -p q-@ -> AssocGrpGRES

== two-qos-and-budget
set partition p-@ QOS=@
set qos @ MaxJobsPerUser=1
set account @ GrpTRESMins=gres/gpu=60
ann sbatch a -G1 -t20 -p p-@ -> running
ann sbatch b -G1 -t10 -p p-@ -> QOSMaxJobsPerUserLimit/user-max-running
bob sbatch c -G1 -t50 -p p-@ -> AssocGrpGRESMinutes/budget
ann sbatch d -G1 -t20 -p q-@ -> running

== two-qos-stricter
set partition p-@ QOS=@
set qos @ MaxJobsPerUser=1
set account @ MaxJobs=2
ann sbatch a -G1 -p p-@ --array=1-2 -> 1 running, 1 QOSMaxJobsPerUserLimit/user-max-running
ann sbatch b -G1 -p q-@ -> running

== two-qos-looser-group
set partition p-@ QOS=@
set qos @ GrpJobs=2
set account @ GrpJobs=1
ann sbatch a -G1 -p p-@ -> running
bob sbatch b -G1 -p p-@ -> running | AssocGrpJobsLimit | both-apply

== two-over-partition-qos
set partition p-@ QOS=@ AllowAccounts=@_x,@_y
set qos @ MaxJobsPerUser=1
set qos @-high MaxJobsPerUser=2 Flags=OverPartQOS
set account @_x QOS=@-high DefaultQOS=@-high
ann:@_x sbatch a -G1 -p p-@ --array=1-3 -> 2 running, 1 QOSMaxJobsPerUserLimit/user-max-running
bob:@_y sbatch b -G1 -p p-@ --array=1-2 -> 1 running, 1 QOSMaxJobsPerUserLimit/user-max-running

== two-default-time
set partition p-@ DefaultTime=40
set partition q-@ DefaultTime=10
set account @ GrpTRESMins=gres/gpu=60
ann sbatch a -G1 -p p-@ -> running
ann sbatch b -G1 -p p-@ -> AssocGrpGRESMinutes/budget
bob sbatch c -G1 -p q-@ -> running

== two-moved
set account @ GrpJobs=1
ann sbatch a -G1 -p p-@ -> running
bob sbatch b -G1 -p p-@ -> AssocGrpJobsLimit/max-running
bob update b Partition=q-@ -> AssocGrpJobsLimit/max-running

== nested-grp-gpus
set account @ GrpTRES=gres/gpu=3
set account @_x GrpTRES=gres/gpu=2
ann:@_x_z sbatch a -G2 -p p-@ -> running
ann:@_x_w sbatch b -G1 -p q-@ -> AssocGrpGRES
ann:@_x_w scancel b -> gone
bob:@_y sbatch c -G1 -p q-@ --array=1-2 -> 1 running, 1 AssocGrpGRES

== nested-budget
set account @ GrpTRESMins=gres/gpu=100
set account @_x_z GrpTRESMins=gres/gpu=30
ann:@_x_z sbatch a -G1 -t40 -p p-@ -> AssocGrpGRESMinutes/budget
ann:@_x_w sbatch b -G1 -t60 -p p-@ -> running
bob:@_y sbatch c -G1 -t60 -p q-@ -> AssocGrpGRESMinutes/budget

== nested-grp-submit
set account @_x GrpSubmitJobs=2
ann:@_x_z sbatch a -G1 -p p-@ -> running
bob:@_x sbatch b -G1 -p q-@ -> running
bob:@_x_w sbatch c -G1 -p q-@ -> rejected
bob:@_y sbatch d -G1 -p q-@ -> running

== nested-max-jobs
set account @ MaxJobs=1
set account @_x MaxJobs=2
ann:@_x_z sbatch a -G1 -p p-@ --array=1-3 -> 2 running, 1 AssocMaxJobsLimit/user-max-running
ann:@_y sbatch b -G1 -p q-@ --array=1-2 -> 1 running, 1 AssocMaxJobsLimit/user-max-running

== nested-parent-and-child
set account @ MaxJobs=1
ann:@_x sbatch a -G1 -p p-@ -> running
ann sbatch b -G1 -p q-@ -> running | AssocMaxJobsLimit | teams-below

== nested-default-qos
set qos @ MaxTRESPerUser=gres/gpu=1
set account @ QOS=@ DefaultQOS=@
set user bob @_x QOS=normal,@
bob:@_x sbatch a -G1 -p p-@ -> running
bob:@_x sbatch b -G1 -p q-@ -> QOSMaxGRESPerUser | AssocGrpGRES | qos-reason

== nested-raised
set account @ GrpJobs=1
ann:@_x sbatch a -G1 -p p-@ -> running
bob:@_y_z sbatch b -G1 -p q-@ -> AssocGrpJobsLimit/max-running
set account @ GrpJobs=2
job b -> running

== both-separate-budgets
set account @_x GrpTRESMins=gres/gpu=60
set account @_y GrpTRESMins=gres/gpu=60
ann:@_x sbatch a -G1 -t40 -p p-@ -> running
ann:@_x sbatch b -G1 -t40 -p q-@ -> AssocGrpGRESMinutes/budget
ann:@_y sbatch c -G1 -t40 -p q-@ -> running

== both-own-limits
set user ann @_x MaxJobs=1
set user ann @_y GrpTRES=gres/gpu=2
ann:@_x sbatch a -G1 -p p-@ --array=1-2 -> 1 running, 1 AssocMaxJobsLimit/user-max-running
ann:@_y sbatch b -G1 -p p-@ --array=1-3 -> 2 running, 1 AssocGrpGRES

== both-default-account
set user eve @_x
set user eve @_y default
set account @_y GrpJobs=1
eve:- sbatch a -G1 -p p-@ -> running
eve:- sbatch b -G1 -p q-@ -> AssocGrpJobsLimit/max-running
eve:@_x sbatch c -G1 -p q-@ -> running

== both-queue-submit
set partition p-@ QOS=@
set qos @ MaxSubmitJobsPerUser=1
ann:@_x sbatch a -G1 -p p-@ -> running
ann:@_y sbatch b -G1 -p p-@ -> rejected
ann:@_y sbatch c -G1 -p q-@ -> running

== member-other-account
bob:@_x sbatch a -G1 -p p-@ -> running
ann:!@_x sbatch b -G1 -p p-@ -> rejected
ann:!@_x sbatch c -G1 -p q-@ -> rejected

== member-parent-or-child
ann:@_x sbatch a -G1 -p p-@ -> running
ann:!@ sbatch b -G1 -p p-@ -> rejected
ann:!@_x_z sbatch c -G1 -p q-@ -> rejected

== member-unknown-account
set user ann @
ann:!nothing sbatch a --hold -p p-@ -> rejected | JobHeldUser | label

== member-allow-accounts
set partition p-@ AllowAccounts=@_x
ann:@_x sbatch a -G1 -p p-@ -> running
ann:@_y sbatch b -G1 -p p-@ -> rejected
ann:@_y sbatch c -G1 -p q-@ -> running

== member-deny-accounts
set partition p-@ DenyAccounts=@_x
ann:@_x sbatch a -G1 -p p-@ -> rejected
ann:@_y sbatch b -G1 -p p-@ -> running
ann:@_x sbatch c -G1 -p q-@ -> running

== member-allow-groups
set partition p-@ AllowGroups=cameras
set partition q-@ AllowGroups=cameras AllowAccounts=@_x
ann:@_y sbatch a -G1 -p p-@ -> running
bob:@_x sbatch b -G1 -p p-@ -> rejected
ann:@_y sbatch c -G1 -p q-@ -> rejected
ann:@_x sbatch d -G1 -p q-@ -> running
"""
