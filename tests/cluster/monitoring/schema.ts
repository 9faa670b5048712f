// The type of the dashboard's JSON, made of Grafana's own types. It allows three kinds of panels.

import type { Dashboard, FieldConfig, Panel, RowPanel } from "@grafana/schema";
import type * as stat from "@grafana/schema/dist/esm/raw/composable/stat/panelcfg/x/StatPanelCfg_types.gen";
import type * as table from "@grafana/schema/dist/esm/raw/composable/table/panelcfg/x/TablePanelCfg_types.gen";
import type * as series from "@grafana/schema/dist/esm/raw/composable/timeseries/panelcfg/x/TimeSeriesPanelCfg_types.gen";

/** JSON has the values of enums, and not their members. */
type Json<T> = T extends string ? `${T}` : T extends object ? { [K in keyof T]: Json<T[K]> } : T;

/** The package leaves the queries of data sources open. */
interface Query {
  refId: string;
  expr: string;
  legendFormat?: string;
  instant?: boolean;
  format?: "table";
}

type PanelOf<Type, Options, Custom> = Omit<
  Panel,
  "type" | "options" | "fieldConfig" | "targets"
> & {
  type: Type;
  targets: Query[];
  options: Options;
  fieldConfig: { defaults: Omit<FieldConfig, "custom"> & { custom?: Custom }; overrides: [] };
};

export type DashboardJson = Json<
  Omit<Dashboard, "panels"> & {
    panels: (
      | RowPanel
      | PanelOf<"stat", stat.Options, never>
      | PanelOf<"table", table.Options, table.FieldConfig>
      | PanelOf<"timeseries", series.Options, series.FieldConfig>
    )[];
  }
>;
