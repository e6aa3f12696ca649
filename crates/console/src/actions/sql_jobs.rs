// SPDX-License-Identifier: Apache-2.0
//! The actions on SQL jobs and on the tables of topics.

use super::row::{ACTION, Action, Risk};

const JOB: Action = Action { then: "sql-job?name", ..ACTION };
const TABLE: Action = Action { then: "topic?name&tab=table", ..ACTION };

pub static ACTIONS: &[Action] = &[
    Action {
        id: "pause-sql-job",
        title: ("Pause", "暂停"),
        effect: ("The job stops and keeps its state. Its lag grows.", "作业将停止并保留状态，堆积会随之增长。"),
        risk: Risk::Disrupts,
        operation: "pause_sql_job",
        command: |it| it.line("sql-job pause {name} --namespace={ns}"),
        ..JOB
    },
    Action {
        id: "resume-sql-job",
        title: ("Resume", "恢复"),
        effect: ("The job continues after its last commit.", "作业将从上一次提交处继续。"),
        operation: "resume_sql_job",
        command: |it| it.line("sql-job resume {name} --namespace={ns}"),
        ..JOB
    },
    Action {
        id: "replay-sql-job",
        title: ("Replay", "重放"),
        effect: (
            "The job discards its state and reads its inputs again. Readers of the output get the results once more.",
            "作业将丢弃状态并重新读取输入，输出主题的读者会再次收到结果。",
        ),
        risk: Risk::DestroysData,
        operation: "replay_sql_job",
        command: |it| it.line("sql-job replay {name} --namespace={ns}"),
        ..JOB
    },
    Action {
        id: "drop-sql-job",
        title: ("Drop", "删除"),
        effect: (
            "Removes the statement and its state. The output and the errors stay.",
            "删除该语句及其状态，输出主题和错误主题会保留。",
        ),
        risk: Risk::DestroysData,
        operation: "drop_sql_object",
        command: |it| it.line("sql-job drop {name} --namespace={ns}"),
        then: "sql-jobs",
        ..ACTION
    },
    Action {
        id: "enable-table",
        title: ("Keep as a table", "保存为表"),
        effect: (
            "A job writes the topic to an Iceberg table, from its first offset and with your rights.",
            "一个作业将以你的权限，从起始位点起把该主题写入 Iceberg 表。",
        ),
        operation: "enable_table",
        command: |it| it.line("topic table enable {name} --namespace={ns}"),
        ..TABLE
    },
    Action {
        id: "pause-table",
        title: ("Pause", "暂停"),
        effect: ("The table gets no new records until you resume the job.", "恢复作业之前，表不会写入新消息。"),
        risk: Risk::Disrupts,
        operation: "pause_table",
        command: |it| it.line("topic table pause {name} --namespace={ns}"),
        ..TABLE
    },
    Action {
        id: "resume-table",
        title: ("Resume", "恢复"),
        effect: ("The job continues after the table's last record.", "作业将从表中最后一条消息之后继续。"),
        operation: "resume_table",
        command: |it| it.line("topic table resume {name} --namespace={ns}"),
        ..TABLE
    },
    Action {
        id: "disable-table",
        title: ("Disable the table", "停用表"),
        effect: ("The table gets no new records. Its files stay.", "表不再写入新消息，已有文件会保留。"),
        risk: Risk::Disrupts,
        operation: "disable_table",
        command: |it| it.line("topic table disable {name} --namespace={ns}"),
        ..TABLE
    },
];
